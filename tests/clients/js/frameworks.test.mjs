// The middleware beside what applications use: their own authentication, CORS, redirects, proxies and uploads.

import assert from "node:assert/strict";
import { createServer } from "node:http";
import { test } from "node:test";
import fastifyCors from "@fastify/cors";
import multipart from "@fastify/multipart";
import { createAdaptorServer } from "@hono/node-server";
import cors from "cors";
import express from "express";
import Fastify from "fastify";
import { Hono } from "hono";
import { bodyLimit } from "hono/body-limit";
import { cors as honoCors } from "hono/cors";
import { Onceward } from "onceward-client";
import * as forExpress from "onceward-client/express";
import * as forFastify from "onceward-client/fastify";
import * as forFetch from "onceward-client/fetch";
import * as forHono from "onceward-client/hono";
import { FakeCluster } from "onceward-client/testing";
import { listen, logged } from "./kit.mjs";

const ORIGINS = ["https://shop.example", "https://admin.example"];
const fake = () => new Onceward("http://fake", { fetch: new FakeCluster().fetch });
const post = (url, headers, body) => fetch(url, { method: "POST", headers: { "idempotency-key": "k", ...headers }, body, duplex: "half" });
const userOf = (name) => (name === undefined ? false : name);

/**
 * Each application has CORS and authenticates `x-user`. Only its route `/orders/` has a limit and keys, and answers
 * with the user, the number of the run and the fencing token. `/orders` has keys, and redirects there with the status
 * in `x-status`.
 */
const APPLICATIONS = {
  Express(onceward, limit, options, run) {
    const user = (request) => request.user;
    const keys = forExpress.idempotency(onceward, { account: user, frees: [] });
    const app = express().set("strict routing", true).set("trust proxy", true).use(cors({ origin: ORIGINS }));
    app.use((request, _, next) => ((request.user = userOf(request.get("x-user"))), next()));
    app.post("/orders", keys, (request, response) => response.redirect(Number(request.get("x-status")), "/orders/"));
    app.post("/orders/", forExpress.rateLimit(onceward, limit, { key: user, ...options }), keys, (request, response) => {
      response.json(run(request.user, forExpress.attemptOf(request)));
    });
    return createServer(app.post("/free", (_, response) => response.end()));
  },
  async Fastify(onceward, limit, options, run) {
    const user = (request) => request.user;
    const keys = forFastify.idempotency(onceward, { account: user, frees: [] });
    const app = Fastify({ trustProxy: true }).register(fastifyCors, { origin: ORIGINS });
    app.addHook("preValidation", async (request) => void (request.user = userOf(request.headers["x-user"])));
    app.post("/orders", { preHandler: keys }, (request, reply) => reply.redirect("/orders/", Number(request.headers["x-status"])));
    const preHandler = [forFastify.rateLimit(onceward, limit, { key: user, ...options }), keys];
    app.post("/orders/", { preHandler }, async (request) => run(request.user, forFastify.attemptOf(request)));
    return (await app.post("/free", async () => "").ready()).server;
  },
  Hono(onceward, limit, options, run) {
    const user = (context) => context.get("user");
    const keys = forHono.idempotency(onceward, { account: user, frees: [] });
    const app = new Hono().use(honoCors({ origin: ORIGINS }));
    app.use((context, next) => (context.set("user", userOf(context.req.header("x-user"))), next()));
    app.post("/orders", keys, (context) => context.redirect("/orders/", Number(context.req.header("x-status"))));
    app.post("/orders/", forHono.rateLimit(onceward, limit, { key: user, ...options }), keys, (context) => context.json(run(user(context), forHono.attemptOf(context))));
    return createAdaptorServer(app.post("/free", (context) => context.text("")));
  },
};

for (const [framework, application] of Object.entries(APPLICATIONS)) {
  const start = async (t, limit, options) => {
    let runs = 0;
    return await listen(t, await application(fake(), limit, options, (user, attempt) => [user, ++runs, attempt.token]));
  };

  test(`one route of ${framework} has a limit and keys for its own user, and browsers can read replays and 429s`, async (t) => {
    const url = await start(t, "200 per day; 2 per hour");
    const seen = [];
    for (const [user, origin] of [["ann", 0], ["ann", 1], ["ann", 0], ["bob", 0], [undefined, 0]]) {
      const response = await post(`${url}/orders/`, { origin: ORIGINS[origin], ...(user && { "x-user": user }) });
      assert.equal(response.headers.get("access-control-allow-origin"), ORIGINS[origin]);
      assert.ok(response.headers.has("ratelimit-limit"));
      seen.push(response.ok ? String(await response.json()) : response.status);
    }
    assert.deepEqual(seen, ["ann,1,1", "ann,1,1", 429, "bob,2,1", 401]);
    assert.equal((await post(`${url}/free`, { "x-user": "ann" })).status, 200);
  });

  test(`a 429 of ${framework} has a body of the user's own`, async (t) => {
    const html = () => new Response("<p>wait", { status: 200, headers: { "content-type": "text/html", "retry-after": "99" } });
    const cases = [[({ limit }) => ({ limit }), "application/json", /^{"limit":1}$/], [() => "wait", "text/plain; charset=utf-8", /^wait$/], [html, "text/html", /^<p>wait$/], [() => {}, "application/problem+json", /rate_limited/]];
    for (const [bodyOf, type, body] of cases) {
      const url = await start(t, "1/hour", { refusal: async (_, decision) => bodyOf(decision) });
      await (await post(`${url}/orders/`)).arrayBuffer();
      const response = await post(`${url}/orders/`);
      assert.deepEqual([response.status, ...["content-type", "retry-after", "ratelimit-limit"].map((name) => response.headers.get(name))], [429, type, "1", "1"]);
      assert.match(await response.text(), body);
    }
  });

  if (framework === "Hono") continue;
  test(`an address with a port is the same client in ${framework}`, async (t) => {
    const url = await start(t, "1/hour");
    for (const spellings of [["203.0.113.9", "203.0.113.9:4711", "[::ffff:203.0.113.9]:1"], ["2001:db8::1", "[2001:db8::1]:4711", "[2001:db8::2]", "[2001:db8::1%eth0]:1"], ["203.0.113.10:1"]]) {
      for (const [index, address] of spellings.entries()) assert.equal((await post(`${url}/orders/`, { "x-forwarded-for": address })).status, index ? 429 : 401, address);
    }
  });
}

test("the attempt and the cost are found behind Hono's bodyLimit, and not by another request", async (t) => {
  for (const adapter of [forFetch, forHono]) {
    const onceward = fake();
    const [limit, keys] = [adapter.rateLimit(onceward, [], { key: () => "ann", reserve: { "100/h": 50 } }), adapter.idempotency(onceward, { account: () => 7 })];
    const app = new Hono().use(...(adapter === forHono ? [limit, keys] : []), bodyLimit({ maxSize: 100 })).post("/", async (context) => {
      forFetch.costOf(context.req.raw).set(5);
      forHono.costOf(context).set(7);
      const attempts = [forFetch.attemptOf(context.req.raw), forHono.attemptOf(context), forFetch.attemptOf(new Request("http://other"))];
      return context.json([await context.req.text(), ...attempts.map((attempt) => attempt?.key)]);
    });
    const url = await listen(t, createAdaptorServer({ fetch: adapter === forHono ? app.fetch : limit(keys(app.fetch)) }));
    // Without a length, `bodyLimit` replaces the Request.
    assert.deepEqual(await (await post(url, {}, new Blob(["paid"]).stream())).json(), ["paid", "k", "k", null]);
    assert.equal((await onceward.check("100/h", "ann", 0)).remaining, 93);
  }
});

/** Uploads the same file twice and then two others, under one key. Returns the statuses, and the bodies of the successes. */
async function uploads(url) {
  const seen = [];
  for (const [content, note] of [["a", "1"], ["a", "1"], ["b", "1"], ["a", "2"]]) {
    const form = new FormData();
    form.append("note", note);
    for (const name of ["one.txt", "two.txt"]) form.append("file", new Blob([content.repeat(450_000)]), name);
    const response = await post(url, {}, form);
    seen.push(response.ok ? await response.text() : response.status);
  }
  return seen;
}

test("Fastify compares uploads that are attached to the body", async (t) => {
  for (const attachFieldsToBody of [true, "keyValues"]) {
    let runs = 0;
    const app = Fastify().register(multipart, { attachFieldsToBody }).addHook("preHandler", forFastify.idempotency(fake(), { account: () => 7 }));
    await app.post("/", async ({ body }) => `${++runs} ${body.file.length}`).ready();
    assert.deepEqual(await uploads(await listen(t, app.server)), ["1 2", "1 2", 422, 422]);
  }
});

test("Hono compares bodies that earlier middleware has read", async (t) => {
  for (const read of ["parseBody", "formData", "text"]) {
    let runs = 0;
    const app = new Hono().use((context, next) => context.req[read]().then(next), forHono.idempotency(fake(), { account: () => 7 }));
    app.post("/", async (context) => context.text(`${++runs} ${(await context.req.formData()).getAll("file").length}`));
    assert.deepEqual(await uploads(await listen(t, createAdaptorServer(app))), ["1 2", "1 2", 422, 422], read);
  }
});

test("Hono's error handler answers for a handler that throws, and a limit further inside frees the key", async (t) => {
  logged(t);
  const [cluster, statuses] = [new FakeCluster(), []];
  const onceward = new Onceward("http://fake", { fetch: cluster.fetch });
  const app = new Hono().use(forHono.idempotency(onceward, { account: () => 7, frees: [] }), forHono.rateLimit(onceward, "api", { key: () => 7 }));
  app.post("/", assert.fail);
  for (const tokens of [0, 1, 1]) {
    cluster.limit("api", tokens);
    const { status, headers } = await app.request("/", { method: "POST", headers: { "idempotency-key": "k" } });
    statuses.push(`${status} ${headers.has("idempotent-replayed")}`);
  }
  assert.deepEqual(statuses, ["429 false", "500 false", "500 true"]);
});
