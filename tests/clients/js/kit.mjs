// Servers and mocks that several test files use.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { rateLimit } from "onceward-client/fetch";

export const nodes = process.env.ONCEWARD_NODES.split(" ");
/** A timeout that no stall of the machine reaches. */
export const PATIENT = { timeoutMs: 600_000 };

export async function waitUntil(condition) {
  for (const end = performance.now() + 30_000; !(await condition()); await sleep(10)) assert.ok(performance.now() < end, `never: ${condition}`);
}

/** Returns the server's URL. */
export async function listen(t, server, port = 0) {
  await once(server.listen(port, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

/** The URL of a port that refuses connections. `fetch` would not even try port 1. */
export const DEAD = "http://127.0.0.1:2";

export const ADMITTED = { status: 200, allowed: true, results: [{ allowed: true }] };
export const BUSY = { status: 503, code: "unavailable" };
export const refused = (more) => ({ status: 429, allowed: false, results: [{ allowed: false, retry_after_ms: 60_000, ...more }] });
export const NEVER = new Promise(() => {});

/**
 * A node that answers each check with what `decide` returns for its key. `intercept` may answer a call by itself, and
 * returns true then. `calls` has the path and the keys of each call.
 */
export async function mockNode(t, decide, intercept = () => false) {
  const mock = { calls: [], connections: 0, checks: () => mock.calls.flatMap(({ keys }) => keys) };
  mock.server = createServer(async (request, response) => {
    const body = await text(request).catch(() => "");
    const asked = JSON.parse(body || "{}");
    const keys = (asked.requests ?? [asked]).flatMap(({ checks }) => checks?.[0].key ?? []);
    const call = { path: request.url, isBatch: "requests" in asked, keys, bytes: Buffer.byteLength(body) };
    mock.calls.push(call);
    response.setHeader("onceward-node", request.socket.localPort);
    if (await intercept(call, response)) return;
    if (!call.isBatch) {
      const answer = await decide(keys[0]);
      return response.writeHead(answer.status).end(JSON.stringify(answer));
    }
    response.setHeader("content-type", "application/x-ndjson");
    await Promise.all(keys.map(async (key, index) => response.write(`${JSON.stringify({ index, ...(await decide(key)) })}\n`)));
    response.end();
  }).on("connection", () => mock.connections++);
  mock.url = await listen(t, mock.server);
  return mock;
}

/** Returns a function from a key to the status that a request with it gets from the middleware. */
export function limited(onceward, options, limit = "1/hour") {
  const handler = rateLimit(onceward, limit, { key: (request) => request.key, ...options })(() => new Response());
  // The middleware reads nothing else of a request, and a flood of real ones is expensive.
  return async (key = "ann") => (await handler({ key })).status;
}

/** Makes all calls at once, and counts their results. */
export async function tally(count, call) {
  const counts = {};
  for (const result of await Promise.all(Array.from({ length: count }, (_, index) => call(index)))) counts[result] = (counts[result] ?? 0) + 1;
  return counts;
}

/** Returns the lines that are logged from now on, and keeps them out of the test's output. */
export function logged(t) {
  const lines = [];
  for (const level of ["warn", "error"]) t.mock.method(console, level, (line) => lines.push(line));
  return lines;
}

/** Like `logged`, and stops the clock by which a warning is repeated. */
export function loggedRarely(t) {
  const now = performance.now();
  t.mock.method(performance, "now", () => now);
  return logged(t);
}
