// The default key of a limit behind a proxy.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempDisposableSync, readFileSync } from "node:fs";
import { createServer, get } from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { createAdaptorServer } from "@hono/node-server";
import express from "express";
import Fastify from "fastify";
import { Hono } from "hono";
import { Onceward } from "onceward-client";
import * as forExpress from "onceward-client/express";
import * as forFastify from "onceward-client/fastify";
import * as forFetch from "onceward-client/fetch";
import * as forHono from "onceward-client/hono";
import { FakeCluster } from "onceward-client/testing";
import { listen } from "./kit.mjs";

const fake = () => new Onceward("http://fake", { fetch: new FakeCluster().fetch });
const CASES = JSON.parse(readFileSync("proxies.json", "utf8"));

/** Returns a function that sends a request with these headers. */
async function listenOnUnixSocket(t, server) {
  // The path of a socket must be short.
  const directory = mkdtempDisposableSync("/tmp/onceward-");
  const socketPath = `${directory.path}/app`;
  await once(server.listen(socketPath), "listening");
  t.after(() => (server.close().closeAllConnections(), directory.remove()));
  return async (headers) => {
    const [response] = await once(get({ socketPath, headers }), "response");
    return { status: response.statusCode, body: await text(response) };
  };
}

/** Hono has no setting for proxies, so its `key` reads the header. */
const APPLICATIONS = {
  Express: (isTrusted) => createServer(express().set("trust proxy", isTrusted && 1).use(forExpress.rateLimit(fake(), "1/hour"), (_, response) => response.end())),
  Fastify: async (isTrusted) => (await Fastify({ trustProxy: isTrusted && ((_, hop) => hop === 0) }).get("/", { preHandler: forFastify.rateLimit(fake(), "1/hour") }, async () => "").ready()).server,
  Hono: (isTrusted) => createAdaptorServer(new Hono().get("/", forHono.rateLimit(fake(), "1/hour", { key: (context) => isTrusted && context.req.header("x-forwarded-for") }), (context) => context.text(""))),
};

for (const [framework, application] of Object.entries(APPLICATIONS)) {
  test(`${framework} refuses only the request of a proxy that it doesn't trust`, async (t) => {
    const error = t.mock.method(console, "error", () => {});
    const url = await listen(t, await application(false));
    const refused = await fetch(url, { headers: { "x-forwarded-for": "203.0.113.1" } });
    assert.deepEqual([refused.status, (await fetch(url)).status], [503, 200]);
    for (const message of [(await refused.json()).detail, error.mock.calls[0].arguments[0]]) assert.match(message, /trusted proxies/);
  });

  test(`each client of a trusted proxy has a bucket in ${framework}`, async (t) => {
    const url = await listen(t, await application(true));
    for (const [address, status] of [["203.0.113.1", 200], ["203.0.113.1", 429], ["192.168.0.2", 200]]) {
      assert.equal((await fetch(url, { headers: { "x-forwarded-for": address } })).status, status);
    }
  });

  test(`${framework} refuses a proxy on a Unix socket until it trusts it`, async (t) => {
    t.mock.method(console, "error", () => {});
    const [untrusting, trusting] = [await listenOnUnixSocket(t, await application(false)), await listenOnUnixSocket(t, await application(true))];
    const refused = await untrusting({ "x-forwarded-for": "203.0.113.1" });
    assert.deepEqual([refused.status, (await untrusting({})).status], [503, 200]);
    assert.match(refused.body, /trusted proxies/);
    for (const [address, status] of [["203.0.113.1", 200], ["203.0.113.1", 429], ["192.168.0.2", 200]]) {
      assert.equal((await trusting({ "x-forwarded-for": address })).status, status);
    }
  });
}

test("the cases that all clients share", async (t) => {
  t.mock.method(console, "error", () => {});
  const app = express().use((request, _, next) => (Object.defineProperty(request, "ip", { value: request.get("x-peer") }), next()));
  const url = await listen(t, createServer(app.use(forExpress.rateLimit(fake(), "1000/s"), (_, response) => response.end())));
  for (const [peer, name, value, status] of CASES) {
    assert.equal((await fetch(url, { headers: { "x-peer": peer, [name]: value } })).status, status, `${peer} with ${name}: ${value}`);
  }
});

test("a Unix socket counts as loopback", async (t) => {
  t.mock.method(console, "error", () => {});
  const send = await listenOnUnixSocket(t, createServer(express().use(forExpress.rateLimit(fake(), "1000/s"), (_, response) => response.end())));
  for (const [, name, value, status] of CASES.filter(([peer]) => peer === "127.0.0.1")) {
    assert.equal((await send({ [name]: value })).status, status, `${name}: ${value}`);
  }
});

test("a Request without a socket is not refused, although Next.js always adds X-Forwarded-For", async () => {
  const [options, headers] = [{ key: () => undefined }, { "x-forwarded-for": "203.0.113.1" }];
  const handler = forFetch.rateLimit(fake(), "1/hour", options)(() => new Response());
  const hono = new Hono().get("/", forHono.rateLimit(fake(), "1/hour", options), (context) => context.text(""));
  assert.deepEqual([(await handler(new Request("http://app", { headers }))).status, (await hono.request("/", { headers })).status], [200, 200]);
});

test("a trusted proxy that hangs up, and so has no address, is not logged as a mistake", async (t) => {
  const error = t.mock.method(console, "error", () => {});
  const [limit, limited] = [forExpress.rateLimit(fake(), "1/hour"), Promise.withResolvers()];
  const app = express().set("trust proxy", "loopback").use(async (request, response) => {
    sent.destroy();
    await once(request.socket, "close");
    await limit(request, response, () => {});
    limited.resolve(request.ip);
  });
  const sent = get(await listen(t, createServer(app)), { headers: { "x-forwarded-for": "203.0.113.1" } }).on("error", () => {});
  assert.deepEqual([await limited.promise, error.mock.callCount()], [undefined, 0]);
});
