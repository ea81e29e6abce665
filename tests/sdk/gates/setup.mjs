// What the scripts that send clients through a gate share: the packages, a mock upstream, and the gate before it.
//
// A script gets the directory with the packages and the URLs of the nodes as arguments, and the URLs of their gate
// ports in GATES. Its cases run one after another, and each replaces the cluster's only gate.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";

const [modules, node] = process.argv.slice(2);
export const require = createRequire(join(modules, "node_modules", "x.js"));
export const gates = process.env.GATES.split(" ");

/** Runs a case. The timeout ends one that waits for something that never comes. */
export const check = (name, run) => test(name, { timeout: 60_000 }, run);

export async function put(path, body) {
  const headers = { "content-type": "application/json" };
  const response = await fetch(node + path, { method: "PUT", headers, body: JSON.stringify(body) });
  const text = await response.text();
  assert.ok(response.ok, `PUT ${path}: ${response.status} ${text}`);
}

let policies = 0;

/** Returns a route's limit with a new policy. At the default rate, it doesn't refill while a script runs. */
export async function limit(key, burst, rate = "1/h") {
  const policy = `limit-${process.pid}-${++policies}`;
  await put(`/v1/policies/${policy}`, { rate, burst, on_unavailable: "deny", timeout_ms: 2000, escrow: "off" });
  return { policy, key };
}

/** Returns the name of a new monthly quota. */
export async function quota(amount) {
  const policy = `quota-${process.pid}-${++policies}`;
  await put(`/v1/policies/${policy}`, { algorithm: "calendar", rate: `${amount}/month`, timeout_ms: 2000 });
  return policy;
}

/** Returns what a key has used, or the problem if its shard is unavailable. */
export const usage = async (policy, key) => (await fetch(`${node}/v1/limits/${policy}/${key}`)).json();

/** Lets a server listen on loopback until the case ends, and returns its URL. */
export async function listen(t, server) {
  const sockets = new Set();
  server.on("connection", (socket) => sockets.add(socket));
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    server.close();
    sockets.forEach((socket) => socket.destroy());
  });
  return `http://127.0.0.1:${server.address().port}`;
}

/**
 * Starts an upstream and puts the gate before it. Returns the server and the list of the requests that it has got.
 * `respond` gets a request with its whole `body`, the response, and the request's number, which starts at 1.
 */
export async function upstream(t, gate, respond) {
  const requests = [];
  // The server never closes an idle connection, which the gate might be about to use.
  const server = createServer({ keepAliveTimeout: 0 }, async (request, response) => {
    request.body = await buffer(request);
    await respond(request, response, requests.push(request));
  });
  await put("/v1/gates/api?force=true", { upstream: await listen(t, server), ...gate });
  return { server, requests };
}

/** Opens an empty page with a new origin and an empty preflight cache, until the case ends. */
export async function emptyPage(t, browser) {
  const site = createServer((_, response) => response.writeHead(200, { "content-type": "text/html" }).end());
  const page = await browser.newPage();
  t.after(() => page.close());
  await page.goto(await listen(t, site));
  return page;
}

export function json(response, status, body, headers = {}) {
  const text = JSON.stringify(body);
  const content = { "content-type": "application/json", "content-length": Buffer.byteLength(text) };
  response.writeHead(status, { ...content, ...headers }).end(text);
}

/** Returns the error with which a call fails, after checking its exact class and these properties. */
export async function failure(call, type, properties) {
  const error = await call.then(
    (result) => assert.fail(`the call returned ${JSON.stringify(result)}`),
    (thrown) => thrown,
  );
  assert.equal(error.constructor, type, `${error.constructor.name} is no ${type.name}: ${error.message}`);
  await assert.rejects(call, properties);
  return error;
}
