// The default key of a limit behind a proxy.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { test } from "node:test";
import { createAdaptorServer } from "@hono/node-server";
import express from "express";
import Fastify from "fastify";
import { Hono } from "hono";
import { Onceward } from "onceward-client";
import * as forExpress from "onceward-client/express";
import * as forFastify from "onceward-client/fastify";
import * as forHono from "onceward-client/hono";
import { FakeCluster } from "onceward-client/testing";
import { listen } from "./kit.mjs";

const fake = () => new Onceward("http://fake", { fetch: new FakeCluster().fetch });

/** Hono has no setting for proxies, so its `key` reads the header. */
const APPLICATIONS = {
  Express: (isTrusted) => createServer(express().set("trust proxy", isTrusted && "loopback").use(forExpress.rateLimit(fake(), "1/hour"), (_, response) => response.end())),
  Fastify: async (isTrusted) => (await Fastify({ trustProxy: isTrusted }).get("/", { preHandler: forFastify.rateLimit(fake(), "1/hour") }, async () => "").ready()).server,
  Hono: (isTrusted) => createAdaptorServer(new Hono().get("/", forHono.rateLimit(fake(), "1/hour", { key: (context) => isTrusted && context.req.header("x-forwarded-for") }), (context) => context.text(""))),
};

for (const [framework, application] of Object.entries(APPLICATIONS)) {
  test(`${framework} refuses only the request of a proxy that it doesn't trust`, async (t) => {
    const error = t.mock.method(console, "error", () => {});
    const url = await listen(t, await application(false));
    const refused = await fetch(url, { headers: { "x-forwarded-for": "203.0.113.1" } });
    assert.deepEqual([refused.status, (await fetch(url)).status], [503, 200]);
    for (const text of [(await refused.json()).detail, error.mock.calls[0].arguments[0]]) assert.match(text, /trusted proxies/);
  });

  test(`each client of a trusted proxy has a bucket in ${framework}`, async (t) => {
    const url = await listen(t, await application(true));
    for (const [address, status] of [["203.0.113.1", 200], ["203.0.113.1", 429], ["192.168.0.2", 200]]) {
      assert.equal((await fetch(url, { headers: { "x-forwarded-for": address } })).status, status);
    }
  });
}

test("the cases that all clients share", async (t) => {
  t.mock.method(console, "error", () => {});
  const app = express().use((request, _, next) => (Object.defineProperty(request, "ip", { value: request.get("x-peer") }), next()));
  const url = await listen(t, createServer(app.use(forExpress.rateLimit(fake(), "1000/s"), (_, response) => response.end())));
  for (const [peer, name, value, status] of JSON.parse(readFileSync("proxies.json", "utf8"))) {
    assert.equal((await fetch(url, { headers: { "x-peer": peer, [name]: value } })).status, status, `${peer} with ${name}: ${value}`);
  }
});
