// An option of the middleware takes effect, or an error or a warning says what to change.

import assert from "node:assert/strict";
import { test } from "node:test";
import { NextResponse } from "next/server.js";
import { Onceward } from "onceward-client";
import * as forExpress from "onceward-client/express";
import { attemptOf, idempotency, rateLimit } from "onceward-client/fetch";
import { FakeCluster } from "onceward-client/testing";
import { LAYERED } from "./apps/layered.mjs";
import { limited, listen, logged, loggedRarely } from "./kit.mjs";

const fake = () => new Onceward("http://fake", { fetch: new FakeCluster().fetch });
const ann = () => "ann";
const posting = (key) => ({ method: "POST", headers: { "content-type": "application/json", ...(key && { "idempotency-key": key }) }, body: "{}" });

/** Returns the statuses of three requests, and what they have logged. */
async function thrice(t, handler) {
  const [lines, statuses] = [loggedRarely(t), []];
  for (const key of ["a", "b", "c"]) statuses.push((await handler(new Request("http://app", posting(key))).catch((thrown) => thrown)).status);
  t.mock.restoreAll();
  return { statuses, lines };
}

for (const [framework, build] of Object.entries(LAYERED)) {
  async function layered(t, outer, inner) {
    const runs = [];
    const handle = (attempt) => (runs.push(attempt?.account), runs);
    return { runs, url: await listen(t, await build({ onceward: fake(), outer: { account: ann, ttlMs: 5_000, ...outer }, inner: { account: () => "ann", ttlMs: 5_000, ...inner }, between() {}, handle })) };
  }

  test(`in ${framework}, an inner layer that differs fails before the handler, and nothing is stored`, async (t) => {
    logged(t);
    const others = { scope: "orders", keyHeader: "X-Key", fingerprint: () => "", leaseMs: 1_000, ttlMs: undefined, waitMs: 0, onLeaseExpiry: "takeover", frees: [409], maxBodyBytes: 9, database: assert.fail };
    for (const inner of [...Object.entries(others).map(([name, value]) => ({ [name]: value })), { account: () => "bob" }, { account() {} }, { account: assert.fail }]) {
      const { url, runs } = await layered(t, {}, inner);
      for (const response of [await fetch(url, posting("a")), await fetch(url, posting("a"))]) {
        assert.deepEqual([response.status, response.headers.get("idempotent-replayed"), runs], [500, null, []], Object.keys(inner)[0]);
      }
    }
  });

  test(`in ${framework}, an equal inner layer shares the attempt, and when keeps another apart`, async (t) => {
    const lines = logged(t);
    for (const [outer, inner, account] of [
      [{}, {}, "ann"],
      [{}, { required: true }, "ann"],
      [{ account: () => 7 }, { account: () => "7", frees: [429, 401], scope: "", keyHeader: "idempotency-key", onLeaseExpiry: "hold" }, "7"],
      [{}, { ttlMs: 1_000, when: () => false }, "ann"],
      [{ when: () => false }, { account: () => "bob" }, "bob"],
    ]) {
      const { url } = await layered(t, outer, inner);
      for (const response of [await fetch(url, posting("a")), await fetch(url, posting("a"))]) assert.deepEqual([await response.json(), response.headers.get("x-between")], [[account], "set"]);
      assert.equal((await fetch(url, posting())).status, inner.required ? 400 : 201);
    }
    assert.deepEqual(lines, []);
  });
}

test("the error of an inner layer names the differences and when", async () => {
  const onceward = fake();
  const handler = idempotency(onceward, { account: ann })(idempotency(onceward, { account: () => "bob", waitMs: 0 })(assert.fail));
  await assert.rejects(handler(new Request("http://app/pay", posting("a"))), /POST \/pay .* differ in account, waitMs: .* when/);
});

test("a success is stored although the handler has caught the error of an inner layer", async () => {
  const [onceward, runs] = [fake(), []];
  const inner = idempotency(onceward, { account: () => "bob" })(assert.fail);
  const handler = idempotency(onceward, { account: ann })(async (request) => (runs.push(await inner(request).catch(() => "caught")), new Response()));
  for (const key of ["a", "a"]) assert.equal((await handler(new Request("http://app", posting(key)))).status, 200);
  assert.deepEqual(runs, ["caught"]);
});

test("a request that the handler makes with another method, path or key has its own attempt", async () => {
  for (const keyHeader of ["Idempotency-Key", "X-Own-Key"]) {
    const requestOf = ({ method = "POST", path = "/", key = "a" }) => new Request(`http://app${path}`, { method, headers: { [keyHeader]: key } });
    for (const change of [{ method: "PUT" }, { path: "/other" }, { key: "b" }]) {
      const [onceward, runs] = [fake(), []];
      const inner = idempotency(onceward, { account: () => "bob", keyHeader })((request) => (runs.push(attemptOf(request).account), new Response()));
      const handler = idempotency(onceward, { account: ann, keyHeader })((request) => (runs.push(attemptOf(request).account), inner(requestOf(change))));
      for (const request of [requestOf({}), requestOf({})]) assert.equal((await handler(request)).status, 200);
      assert.deepEqual(runs, ["ann", "bob"]);
    }
  }
});

test("keep() stores a status that would free the key", async () => {
  for (const [keeps, expected] of [[true, 1], [false, 2]]) {
    let runs = 0;
    const handler = idempotency(fake(), { account: ann })((request) => (runs++, keeps && attemptOf(request).keep(), new Response(null, { status: 401 })));
    for (const key of ["a", "a"]) assert.equal((await handler(new Request("http://app", posting(key)))).status, 401);
    assert.equal(runs, expected);
  }
});

test("resets warns of a login for which key has returned nothing", async (t) => {
  for (const [key, status, warnings] of [[ann, 302, 0], [() => {}, 401, 0], [() => {}, 302, 1]]) {
    const { lines } = await thrice(t, rateLimit(fake(), "9/hour", { key, scope: "login", resets: [302] })(() => new Response(null, { status })));
    assert.equal(lines.filter((line) => /resets.*key/.test(line)).length, warnings);
  }
});

test("scope warns if it hides addresses from a stored policy", (t) => {
  const lines = logged(t);
  for (const [limit, options, warnings] of [["api", { scope: "a" }, 1], [["2/day", "api"], { scope: "a" }, 1], ["2/day", { scope: "a" }, 0], ["api", { scope: "a", key: ann }, 0], ["api", {}, 0]]) {
    forExpress.rateLimit(fake(), limit, options);
    assert.equal(lines.splice(0).filter((line) => /exempt.*leave out scope/.test(line)).length, warnings);
  }
});

test("counts sees the status of a thrown Response", async (t) => {
  const { statuses } = await thrice(t, rateLimit(fake(), "2/hour", { key: ann, counts: [401] })(() => Promise.reject(new Response(null, { status: 401 }))));
  assert.deepEqual(statuses, [401, 401, 429]);
});

test("in the proxy of Next.js, all that needs the response throws, and takes nothing", async () => {
  for (const [wrap, pass, throws] of [
    [rateLimit(fake(), "9/hour", { key: ann }), () => NextResponse.next(), false],
    [rateLimit(fake(), "9/hour", { key: ann, counts: [401] }), () => NextResponse.json({}), false],
    [rateLimit(fake(), "1/hour", { key: ann, counts: [401] }), () => NextResponse.next(), true],
    [rateLimit(fake(), [], { key: ann, reserve: { "1/hour": 1 } }), () => NextResponse.next(), true],
    [idempotency(fake(), { account: ann }), () => NextResponse.rewrite("http://app/route"), true],
  ]) {
    for (const key of ["a", "a"]) {
      const response = wrap(pass)(new Request("http://app", posting(key)));
      await (throws ? assert.rejects(response, /proxy of Next\.js.*route/) : response);
    }
  }
});

test("a shadow beside a route's rate leaves that route its own bucket", async () => {
  const onceward = fake();
  await onceward.putPolicy("strict", { rate: "1/day", shadow: true });
  const [orders, refunds] = ["orders", "refunds"].map((scope) => limited(onceward, { scope }, ["2/day", "strict"]));
  assert.deepEqual([await orders(), await orders(), await orders(), await refunds()], [200, 200, 429, 200]);
});
