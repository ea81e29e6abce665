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
import { Onceward, UnknownAddress } from "onceward-client";
import * as forExpress from "onceward-client/express";
import * as forFastify from "onceward-client/fastify";
import * as forFetch from "onceward-client/fetch";
import * as forHono from "onceward-client/hono";
import { FakeCluster } from "onceward-client/testing";
import { listen, logged } from "./kit.mjs";

const fake = (options) => new Onceward("http://fake", { fetch: new FakeCluster().fetch, ...options });
const CASES = JSON.parse(readFileSync("addresses.json", "utf8"));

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

/** Returns a function that sends a request from this address, which the server then takes for the socket's peer. */
async function listenFor(t, address, server) {
  const url = await listen(t, server.on("connection", (socket) => Object.defineProperty(socket, "remoteAddress", { value: address })));
  return async (headers) => answerOf(await fetch(url, { headers }));
}

const answerOf = async (response) => ({ status: response.status, body: await response.text() });

/** Each makes a server with one limit. `trust` is the framework's own setting for proxies. */
const SERVERS = {
  Express: (onceward, options, trust = false) => createServer(express().set("trust proxy", trust).use(forExpress.rateLimit(onceward, "1/hour", options), (_, response) => response.end())),
  Fastify: async (onceward, options, trustProxy) => (await Fastify({ trustProxy }).get("/", { preHandler: forFastify.rateLimit(onceward, "1/hour", options) }, async () => "").ready()).server,
  Hono: (onceward, options) => createAdaptorServer(new Hono().get("/", forHono.rateLimit(onceward, "1/hour", options), (context) => context.text(""))),
};

/** Checks a case with the default key, and with a key that calls `clientAddress`. `start` makes an app, and returns its `send`. */
async function expectKey({ proxies, headers, key: expected, ...more }, start) {
  for (const prefix of ["", "ann "]) {
    const [cluster, keys] = [new FakeCluster(), []];
    const onceward = fake({ proxies, fetch: (url, init) => (keys.push(JSON.parse(init.body).checks[0].key), cluster.fetch(url, init)) });
    const byDefault = proxies ? undefined : () => undefined;
    const { status, body } = await (await start(onceward, { key: prefix ? (request) => prefix + onceward.clientAddress(request) : byDefault }))(headers);
    assert.deepEqual([status, keys], expected === null ? [503, []] : [200, [prefix + expected]], JSON.stringify({ proxies, headers, ...more }));
    if (expected === null) assert.match(body, /option proxies, or ONCEWARD_PROXIES/);
  }
}

for (const [framework, serverOf] of Object.entries(SERVERS)) {
  test(`${framework} follows the cases that all clients share`, async (t) => {
    const lines = logged(t);
    const cases = CASES.filter(({ trustsAll }) => !trustsAll || framework !== "Hono");
    for (const each of cases) {
      // A framework that believes every sender reports the first entry, so there the peer is a proxy.
      const peer = each.trustsAll && each.proxies === undefined ? "10.0.0.1" : each.address;
      await expectKey(each, async (onceward, options) => await listenFor(t, peer, await serverOf(onceward, options, each.trustsAll)));
    }
    assert.equal(lines.filter((line) => line.includes("ONCEWARD_PROXIES")).length, 2 * cases.filter(({ key }) => key === null).length);
  });

  test(`a Unix socket counts as loopback in ${framework}`, async (t) => {
    logged(t);
    for (const each of CASES.filter(({ address }) => address === "127.0.0.1")) {
      const key = each.key === "127.0.0.1" && each.proxies === undefined ? "unknown" : each.key;
      await expectKey({ ...each, key }, async (onceward, options) => await listenOnUnixSocket(t, await serverOf(onceward, options)));
    }
  });
}

test("with proxies, a fetch handler and Hono outside Node.js need no key", async (t) => {
  logged(t);
  const isProxy = (address) => ["10.0.0.1", "127.0.0.1"].includes(address);
  for (const each of CASES.filter(({ proxies, address, headers }) => proxies && Object.keys(headers).length > 0 && (typeof proxies === "number" || isProxy(address)))) {
    await expectKey(each, (onceward, options) => async (headers) => answerOf(await forFetch.rateLimit(onceward, "1/hour", options)(() => new Response())(new Request("http://app", { headers }))));
  }
  // These are the bindings of Deno and Bun.
  for (const envOf of [(hostname) => ({ remoteAddr: { hostname } }), (address) => ({ requestIP: () => ({ address }) })]) {
    for (const each of CASES.filter(({ proxies }) => proxies !== undefined)) {
      const appOf = (onceward, options) => new Hono().get("/", forHono.rateLimit(onceward, "1/hour", options), (context) => context.text(""));
      await expectKey(each, (...given) => async (headers) => answerOf(await appOf(...given).request("/", { headers }, envOf(each.address))));
    }
  }
  for (const proxies of [undefined, 0]) assert.throws(() => forFetch.rateLimit(fake({ proxies }), "1/hour"), /key.*proxies/);
  assert.throws(() => forHono.rateLimit(fake(), "1/hour"), /key.*proxies/);
  assert.throws(() => fake().clientAddress(new Request("http://app")), UnknownAddress);
});

for (const framework of ["Express", "Fastify"]) {
  test(`${framework}'s own setting serves without proxies, unless it believes a sender on the internet`, async (t) => {
    logged(t);
    for (const [trust, peer, forwarded, key] of [
      ["10.0.0.1", "10.0.0.1", "198.51.100.66, 203.0.113.9", "203.0.113.9"],
      ["10.0.0.1", "10.0.0.1", "192.168.0.2", "192.168.0.2"],
      ["10.0.0.1", "10.0.0.1", "203.0.113.9, 10.0.0.2", null],
      [["10.0.0.1", "192.0.2.0/24"], "10.0.0.1", "203.0.113.9, 192.0.2.1", "203.0.113.9"],
      [(_, hop) => hop < 2, "192.0.2.2", "203.0.113.9, 192.0.2.1", "203.0.113.9"],
      [() => true, "10.0.0.1", "198.51.100.66, 203.0.113.9", null],
      [true, "192.0.2.1", "203.0.113.9", "203.0.113.9"],
      [(_, hop) => hop === 0, undefined, "203.0.113.9", "203.0.113.9"],
    ]) {
      await expectKey({ headers: { "x-forwarded-for": forwarded }, key, trust }, async (onceward, options) => {
        const server = await SERVERS[framework](onceward, options, trust);
        return await (peer ? listenFor(t, peer, server) : listenOnUnixSocket(t, server));
      });
    }
  });
}

test("proxies is a number or a list of ranges, from the option or else from the environment", (t) => {
  t.after(() => delete process.env.ONCEWARD_PROXIES);
  const request = new Request("http://app", { headers: { "x-forwarded-for": "198.51.100.66, 203.0.113.9, 192.0.2.1" } });
  for (const [variable, proxies, key] of [[" 2 ", undefined, "203.0.113.9"], ["10.0.0.0/8, 192.0.2.1", undefined, "203.0.113.9"], ["*", 1, "192.0.2.1"], ["", "3", "198.51.100.66"]]) {
    process.env.ONCEWARD_PROXIES = variable;
    assert.equal(fake({ proxies }).clientAddress(request), key);
  }
  assert.throws(() => fake().clientAddress(request), UnknownAddress);
  for (const proxies of [true, false, null, "", "*", -1, 17, 1.5, "nginx", "0.0.0.0/0", "::/0", "10.0.0.0/33", "10.0.0.256", "10.0.0.1:80", "10.0.0.1,", [], [1], ["1"]]) {
    assert.throws(() => fake({ proxies }), /^RangeError: proxies must be the number .* ranges/, String(proxies));
  }
  process.env.ONCEWARD_PROXIES = "true";
  assert.throws(() => fake(), /ONCEWARD_PROXIES must be/);
});

test("a client that hangs up, and so has no address, is not taken for a proxy on a Unix socket", async (t) => {
  const [onceward, outcome] = [fake({ proxies: "10.0.0.0/8" }), Promise.withResolvers()];
  const url = await listen(t, createServer((request) => {
    sent.destroy();
    outcome.resolve(once(request.socket, "close").then(() => onceward.clientAddress(request)));
  }));
  const sent = get(url, { headers: { "x-forwarded-for": "203.0.113.1" } }).on("error", () => {});
  await assert.rejects(outcome.promise, UnknownAddress);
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
