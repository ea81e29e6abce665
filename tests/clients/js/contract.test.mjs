// An API keeps its contract: its own header for the key, and fields that differ between retries.

import assert from "node:assert/strict";
import { createServer } from "node:http";
import { finished } from "node:stream/promises";
import { test } from "node:test";
import { createAdaptorServer } from "@hono/node-server";
import express from "express";
import Fastify from "fastify";
import { Hono } from "hono";
import { validator } from "hono/validator";
import { Onceward } from "onceward-client";
import * as forExpress from "onceward-client/express";
import * as forFastify from "onceward-client/fastify";
import * as forFetch from "onceward-client/fetch";
import * as forHono from "onceward-client/hono";
import { FakeCluster } from "onceward-client/testing";
import { listen, logged } from "./kit.mjs";

const fake = () => new Onceward("http://fake", { fetch: new FakeCluster().fetch });
const account = () => "ann";

const SERVERS = {
  "Express, before its parser": (options, run) => createServer(express().use(forExpress.idempotency(fake(), options), express.json(), (_, response) => response.send(run()))),
  "Express, behind its parser": (options, run) => createServer(express().use(express.json(), forExpress.idempotency(fake(), options), (_, response) => response.send(run()))),
  async Fastify(options, run) {
    return (await Fastify().all("/*", { preHandler: forFastify.idempotency(fake(), options) }, async () => run()).ready()).server;
  },
  Hono: (options, run) => createAdaptorServer(new Hono().use(forHono.idempotency(fake(), options)).all("*", (context) => context.text(run()))),
  fetch: (options, run) => createAdaptorServer({ fetch: forFetch.idempotency(fake(), options)(() => new Response(run())) }),
};

for (const [name, serverOf] of Object.entries(SERVERS)) {
  test(`${name}: the key has its own header, and a function says what a retry must repeat`, async (t) => {
    let runs = 0;
    const fingerprint = async (_, body) => JSON.parse(new TextDecoder().decode(body)).order;
    const url = await listen(t, await serverOf({ account, keyHeader: "X-Request-Key", required: true, fingerprint }, () => String(++runs)));
    for (const [header, key, method, target, body, status, told] of [
      ["x-request-key", "k", "POST", "/pay?trace=1", { order: { amount: 1 }, trace: 1 }, 200, /^1$/],
      ["x-request-key", "k", "POST", "/pay?trace=2", { order: { amount: 1 }, trace: 2 }, 200, /^1$/],
      ["x-request-key", "k", "POST", "/pay", { order: { amount: 2 } }, 422, /fingerprint_mismatch/],
      ["x-request-key", "k", "POST", "/refund", { order: { amount: 1 } }, 422, /fingerprint_mismatch/],
      ["x-request-key", "k", "PUT", "/pay", { order: { amount: 1 } }, 422, /fingerprint_mismatch/],
      ["x-request-key", "other", "POST", "/pay", { trace: 1 }, 200, /^2$/],
      ["x-request-key", "other", "POST", "/pay", { trace: 2 }, 422, /fingerprint_mismatch/],
      ["idempotency-key", "k", "POST", "/pay", {}, 400, /X-Request-Key is missing/],
    ]) {
      const response = await fetch(url + target, { method, headers: { [header]: key, "content-type": "application/json" }, body: JSON.stringify(body) });
      assert.equal(response.status, status, `${method} ${target} ${JSON.stringify(body)}`);
      assert.match(await response.text(), told);
    }
  });
}

for (const name of ["Express, before its parser", "Express, behind its parser", "Fastify"]) {
  test(`${name}: the function gets the body as a Buffer`, async (t) => {
    const url = await listen(t, await SERVERS[name]({ account, fingerprint: (_, body) => ({ ...JSON.parse(body), traceId: null }) }, () => "paid"));
    for (const traceId of [1, 2]) {
      const response = await fetch(url, { method: "POST", headers: { "idempotency-key": "k", "content-type": "application/json" }, body: JSON.stringify({ traceId }) });
      assert.equal(response.status, 200);
    }
  });
}

const request = () => new Request("http://app", { method: "POST", headers: { "idempotency-key": "k" } });

test("a wrong header or a fingerprint that would be the same for all requests is an error", async () => {
  for (const keyHeader of ["", "X-Key:", "x_key", ["a", "b"]]) assert.throws(() => forFetch.idempotency(fake(), { account, keyHeader }), /keyHeader must/);
  assert.throws(() => forFetch.idempotency(fake(), { account, fingerprint: ["amount"] }), /fingerprint must be a function/);
  for (const result of [new FormData(), new URLSearchParams("a=1"), true, account]) {
    await assert.rejects(forFetch.idempotency(fake(), { account, fingerprint: () => result })(assert.fail)(request()), /fingerprint must return/);
  }
});

test("if the function throws, the whole body counts and the handler answers", async (t) => {
  const lines = logged(t);
  const handler = forFetch.idempotency(fake(), { account, fingerprint: () => JSON.parse("{") })(() => new Response(null, { status: 400 }));
  const statuses = [];
  for (const body of ["{", "{", "["]) statuses.push((await handler(new Request(request(), { body }))).status);
  assert.deepEqual(statuses, [400, 400, 422]);
  assert.match(lines.join(), /fingerprint has thrown/);
});

/** In each of these, `fingerprint` asks the framework for a body that it has not parsed yet. */
const EARLY = {
  Express: (run) => SERVERS["Express, before its parser"]({ account, fingerprint: (request) => [request.query, { ...request.body, traceId: null }] }, run),
  "Express, for a later parser's rawBody": (run) => SERVERS["Express, before its parser"]({ account, fingerprint: (request) => [request.rawBody ?? ""] }, run),
  async Fastify(run) {
    const onRequest = forFastify.idempotency(fake(), { account, fingerprint: (request) => request.body ?? {} });
    return (await Fastify().post("/", { onRequest }, async ({ body }) => run(body)).ready()).server;
  },
  Hono(run) {
    const keys = forHono.idempotency(fake(), { account, fingerprint: (context) => ({ ...context.req.valid("json") }) });
    return createAdaptorServer(new Hono().post("/", keys, validator("json", (json) => json), (context) => context.text(run(context.req.valid("json")))));
  },
  fetch: (run) => SERVERS.fetch({ account, fingerprint: (request) => [request.body.amount ?? null] }, run),
  "the bytes in fetch": (run) => SERVERS.fetch({ account, fingerprint: (_, body) => [body.amount ?? null] }, run),
  "the bytes with in": (run) => SERVERS.fetch({ account, fingerprint: (_, body) => ["amount" in body] }, run),
  "the bytes with for-in": (run) => SERVERS.Fastify({ account, fingerprint: (_, body) => { for (const name in body) void name; return {}; } }, run),
  "the bytes in Fastify": (run) => SERVERS.Fastify({ account, fingerprint: (_, body) => `${body.amount}` }, run),
};
const paying = (amount) => ({ method: "POST", headers: { "idempotency-key": "k", "content-type": "application/json" }, body: JSON.stringify({ amount }) });

for (const [name, serverOf] of Object.entries(EARLY)) {
  test(`${name}: a function that reads the body before its parser takes no payment for another`, async (t) => {
    const [lines, statuses] = [logged(t), []];
    const url = await listen(t, await serverOf((body = { amount: 5 }) => (assert.equal(body.amount, 5), "paid")));
    for (const amount of [5, 5, 500]) statuses.push((await fetch(url, paying(amount))).status);
    assert.deepEqual(statuses, [200, 200, 422]);
    assert.match(lines.join(), /isn't parsed yet/);
  });
}

for (const [name, serverOf] of Object.entries(SERVERS)) {
  test(`${name}: a result whose fields weren't found takes no payment for another`, async (t) => {
    const lines = logged(t);
    for (const resultOf of [(amount) => ({ amount }), (amount) => [{ deep: [amount] }], Number, (amount) => [new Set([2 * amount])], (amount) => [new Date(amount)]]) {
      const [url, statuses] = [await listen(t, await serverOf({ account, fingerprint: (request) => resultOf(request.validated?.amount) }, () => "paid")), []];
      for (const amount of [5, 5, 500]) statuses.push((await fetch(url, paying(amount))).status);
      assert.deepEqual(statuses, [200, 200, 422], `${resultOf}`);
      assert.match(lines.splice(0).join(), /has found none of its fields/);
    }
  });
}

test("null is a field that is left out, and so is undefined without a body", async (t) => {
  const lines = logged(t);
  for (const [left, body] of [[null, "{}"], [undefined, undefined]]) {
    const url = await listen(t, SERVERS.fetch({ account, fingerprint: () => ({ left }) }, () => "paid"));
    for (const trace of [1, 2]) assert.equal((await fetch(`${url}?trace=${trace}`, { ...paying(), body })).status, 200);
  }
  assert.deepEqual(lines, []);
});

test("a result may lack some fields, and a parser may look for its own properties in the bytes", async (t) => {
  const lines = logged(t);
  for (const fingerprint of [(_, body) => ({ ...JSON.parse(body), trace: undefined }), (_, body) => [body.dataView ?? JSON.parse(body).amount]]) {
    const [url, statuses] = [await listen(t, await SERVERS.Fastify({ account, fingerprint }, () => "paid")), []];
    for (const body of ['{"amount":5,"trace":1}', '{"amount":5,"trace":2}', '{"amount":500}']) statuses.push((await fetch(url, { ...paying(), body })).status);
    assert.deepEqual(statuses, [200, 200, 422]);
  }
  assert.deepEqual(lines, []);
});

test("behind its parser, a function may read the framework's body", async (t) => {
  const [rest, run] = [({ amount }) => [amount], () => "paid"];
  const keys = forHono.idempotency(fake(), { account, fingerprint: (context) => rest(context.req.valid("json")) });
  for (const server of [
    SERVERS["Express, behind its parser"]({ account, fingerprint: ({ body }) => rest(body) }, run),
    await SERVERS.Fastify({ account, fingerprint: ({ body }) => rest(body) }, run),
    createAdaptorServer(new Hono().post("/", validator("json", (json) => json), keys, (context) => context.text(run()))),
  ]) {
    const [url, statuses] = [await listen(t, server), []];
    for (const body of ['{"amount":5,"trace":1}', '{"amount":5,"trace":2}', '{"amount":500}']) statuses.push((await fetch(url, { ...paying(), body })).status);
    assert.deepEqual(statuses, [200, 200, 422]);
  }
});

test("a part of a fingerprint that JSON would leave empty is an error", async () => {
  for (const fingerprint of [(each) => [each.clone().json()], async (each) => ({ file: await each.clone().blob() }), () => [new Map([[1, new FormData()]])]]) {
    await assert.rejects(forFetch.idempotency(fake(), { account, fingerprint })(assert.fail)(new Request("http://app", paying(5))), /lacks its content/);
  }
});

test("a body that earlier middleware takes away is refused before its key is begun", async (t) => {
  logged(t);
  const listens = (request, _, next) => (request.on("data", () => {}), next());
  // Express 4 has `param`, and its parsers leave an empty object.
  const inExpress4 = (request, _, next) => Object.assign(request, { body: {}, param() {} }).resume().on("end", next);
  const patient = async (request) => (await finished(request), "ann");
  for (const earlier of [listens, inExpress4]) {
    const keys = forExpress.idempotency(new Onceward("http://fake", { fetch: assert.fail }), { account: patient });
    const url = await listen(t, createServer(express().use(earlier, keys, (_, response) => response.end())));
    assert.match(await (await fetch(url, paying(5))).text(), /the body of the request is gone/);
  }
});
