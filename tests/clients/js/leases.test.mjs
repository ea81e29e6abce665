// Plans, reservations and slots.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import express from "express";
import { Onceward, RateLimited, Unavailable } from "onceward-client";
import * as forExpress from "onceward-client/express";
import * as forFetch from "onceward-client/fetch";
import { FakeCluster } from "onceward-client/testing";

const HOUR_MS = 3_600_000;
const nodes = process.env.ONCEWARD_NODES.split(" ");
const onceward = new Onceward(nodes, { deadlineMs: 30_000 });
const never = () => assert.fail("the work ran");
const limits = (key) => [{ policy: "slots", key }, { policy: "tokens", key, cost: 100 }];
const options = (key) => ({ slots: "slots", reserve: { tokens: 100 }, key: () => key, leaseMs: HOUR_MS, timeoutMs: 30_000 });
/** The slots in use, and the tokens that are gone. */
const state = async (key) => [(await onceward.usage("slots", key)).used, 5_000 - (await onceward.usage("tokens", key)).remaining];

async function waitUntil(condition) {
  for (const end = performance.now() + 100_000; !(await condition()); await sleep(20)) assert.ok(performance.now() < end, `never: ${condition}`);
}

/**
 * A client whose first call of each `lost` operation gets a 504. Of those, only a check reaches the node. Each lease
 * lasts for an hour there, so none expires on a slow machine.
 */
function lossy(lost, retryAfter = 3_600) {
  const [left, seen, ids] = [new Set(lost), [], new Set()];
  const lose = async (url, init) => {
    const [operation, body] = [url.split("/").at(-1), JSON.parse(init.body)];
    const pass = () => fetch(url, { ...init, body: JSON.stringify({ ...body, lease_ms: body.lease_ms && HOUR_MS }) });
    const isLost = left.delete(operation);
    if (isLost && operation === "check") await waitUntil(async () => (await (await pass()).json()).allowed);
    const response = isLost ? new Response(null, { status: 504, headers: { "retry-after": retryAfter } }) : await pass();
    ids.add(body.request_id);
    seen.push(`${operation} ${response.status}`);
    return response;
  };
  return { client: new Onceward(nodes[0], { fetch: lose, deadlineMs: 30_000 }), seen, ids };
}

test("the README reserves", async () => {
  const [, code] = readFileSync("node_modules/onceward-client/README.md", "utf8").match(/### Slots and reservations\n.*?```js\n(.*?)```/s);
  await new Function("onceward", "generate", `return (async () => { ${code} })()`)(onceward, async () => 1_230);
  assert.deepEqual(await state("alice"), [0, 1_230]);
});

test("plans are assigned or named", async () => {
  await onceward.putPolicy("monthly", { algorithm: "calendar", rate: "5/month", plans: { pro: { rate: "90/month" } } });
  const [key, anchor] = ["a/b ?", new Date("2026-01-15")];
  await onceward.assign("monthly", key, { plan: "pro", anchor });
  const { plan, limit, used, debt, period } = await onceward.check("monthly", key);
  assert.deepEqual([plan, limit, used, debt, period.start.getUTCDate()], ["pro", 90, 1, 0, 15]);
  await onceward.assign("monthly", key, { plan: null });
  assert.deepEqual((await onceward.usage("monthly", key)).assignment, { plan: null, anchor });
  assert.equal((await onceward.check("monthly", "bob", 1, { plan: "pro" })).limit, 90);
  assert.equal((await onceward.usage("monthly", "eve", { plan: "pro" })).limit, 90);
  await assert.rejects(onceward.assign("monthly", key, { plan: "gold" }), /it has pro/);
  await assert.rejects(onceward.assign("monthly", key, { anchor: new Date("soon") }), /invalid date/);
  await assert.rejects(onceward.checkAll(limits(key), { plan: "pro" }), /no option plan/);
});

test("credits and overage are billed", async () => {
  await onceward.putPolicy("billed", { algorithm: "calendar", rate: "5/month", overage: 4, keep_periods: 2 });
  const key = "a/b ?";
  const buy = (options) => onceward.addCredits("billed", key, 10, options);
  const purchase = { purchaseId: "pi_1", expiresAt: new Date("2999-01-01") };
  assert.deepEqual([await buy(purchase), await buy(purchase)], [10, 10]);
  await assert.rejects(buy({ purchaseId: "pi_1" }), /another amount or expiry/);
  await assert.rejects(buy({ purchaseId: "pi_2", expiresAt: new Date("soon") }), /invalid date/);
  await assert.rejects(buy(), /need a purchaseId/);
  assert.deepEqual([(await onceward.check("billed", key, 20)).allowed, (await onceward.check("billed", key, 17)).allowed], [false, true]);
  const { billing, period } = await onceward.usage("billed", key);
  assert.deepEqual(billing, { allowance: 5, credits: 0, prepaid: 10, overage: 2 });
  assert.deepEqual(await onceward.history("billed", key), [{ ...period, plan: null, limit: 5, charged: 17, prepaid: 10, overage: 2, final: false }]);
});

test("a lease is extended and settled by hand", async () => {
  const key = randomUUID();
  const checked = [...limits(key), { policy: "requests", key, reserve: false }];
  const { results } = await onceward.checkAll(checked, { requestId: "r1", leaseMs: HOUR_MS });
  assert.deepEqual([results[1].reserved, results[2].reserved ?? 0], [100, 0]);
  assert.ok((await onceward.extendLease(checked, "r1", 2 * HOUR_MS)).results[0].resetAfterMs > 1.5 * HOUR_MS);
  await assert.rejects(onceward.extendLease(checked, "r1"), /leaseMs must be/);
  await onceward.settleLease([{ policy: "slots", key }, { policy: "tokens", key }], "r1");
  assert.deepEqual(await state(key), [0, 100]);
  await assert.rejects(onceward.settleLease([{ policy: "tokens", key, cost: 1 }], "r1"), /422/);
});

test("an exception settles the reservation", async () => {
  const [key, failure] = [randomUUID(), new Error("the work fails")];
  const work = async ({ cost }) => {
    assert.deepEqual(await state(key), [1, 200]);
    const isDenial = (error) => error instanceof RateLimited && error.decision.deniedBy === "reservations";
    await assert.rejects(onceward.reserve([{ policy: "tokens", key, cost: 4_900 }], never), isDenial);
    for (const wrong of [[-1], [1.5], [], ["7"], [1e13], [1, "token"]]) assert.throws(() => cost.set(...wrong), RangeError);
    cost.set(30, "tokens");
    throw failure;
  };
  await assert.rejects(onceward.reserve([...limits(key), limits(key)[1]], work, { leaseMs: HOUR_MS }), failure);
  assert.deepEqual(await state(key), [0, 30]);
});

test("a retried check keeps its id, and a settlement is retried", async () => {
  const [key, { client, seen, ids }] = [randomUUID(), lossy(["check", "settle"], 0)];
  assert.equal(await client.reserve(limits(key), () => "done"), "done");
  assert.deepEqual([await state(key), ids.size, seen.includes("settle 504")], [[0, 100], 1, true]);
});

test("a renewal follows one that failed", async () => {
  const { client, seen } = lossy(["extend"]);
  await client.reserve(limits(randomUUID()), () => waitUntil(() => seen.includes("extend 200")), { leaseMs: 150 });
});

test("a lease whose check got no answer is given back", async () => {
  const throughMiddleware = async (client, key) => {
    const response = await forFetch.rateLimit(client, [], { ...options(key), failOpen: false })(never)(new Request("http://app"));
    assert.equal(response.status, 503);
  };
  for (const ask of [(client, key) => assert.rejects(client.reserve(limits(key), never), Unavailable), throughMiddleware]) {
    const [key, { client, seen }] = [randomUUID(), lossy(["check"])];
    await ask(client, key);
    await waitUntil(() => seen.includes("settle 200"));
    assert.deepEqual(await state(key), [0, 0]);
  }
});

test("a degraded admission has no lease to renew", async () => {
  const seen = [];
  const degraded = async (url) => seen.push(url) && Response.json({ results: [{ allowed: true, degraded: "allowed" }] });
  await new Onceward("http://fake", { fetch: degraded }).reserve([{ policy: "slots", key: "ann" }], () => sleep(100), { leaseMs: 100 });
  assert.deepEqual(seen, ["http://fake/v1/limits/check", "http://fake/v1/limits/settle"]);
});

/** A client of a fake cluster, and the costs of each settlement that has reached it. Those are slow. */
function settling() {
  const [cluster, settled] = [new FakeCluster(), []];
  const note = async (url, init) => {
    if (url.endsWith("settle")) settled.push(await sleep(100, JSON.parse(init.body).checks.map(({ cost }) => cost)));
    return cluster.fetch(url, init);
  };
  return { client: new Onceward("http://fake", { fetch: note }), settled };
}

async function serve(t, app) {
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

test("the bytes that complete a response wait for the settlement", async (t) => {
  const { client, settled } = settling();
  const app = express().use(forExpress.rateLimit(client, [], options("ann")));
  app.get("/ended", (_, response) => response.end("ab"));
  app.get("/counted", (_, response) => response.set("content-length", "2").write("ab"));
  const url = await serve(t, app);
  const unending = () => new ReadableStream({ start: (stream) => stream.enqueue(Buffer.from("ab")) });
  const handler = forFetch.rateLimit(client, [], options("ann"))(() => new Response(unending(), { headers: { "content-length": "2" } }));
  for (const read of [
    async () => (await fetch(`${url}/ended`)).text(),
    async () => (await fetch(`${url}/counted`)).text(),
    async () => (await handler(new Request(url))).body.getReader().read(),
  ]) {
    await read();
    assert.deepEqual(settled.splice(0), [[0, 100]]);
  }
});

test("a client that leaves during the check reaches no handler and pays nothing", async (t) => {
  const [{ client, settled }, leaving] = [settling(), new AbortController()];
  const when = (request) => {
    leaving.abort();
    return once(request.res, "close");
  };
  const url = await serve(t, express().use(forExpress.rateLimit(client, [], { ...options("ann"), when }), () => settled.push("handler")));
  await assert.rejects(fetch(url, { signal: leaving.signal }));
  await waitUntil(() => settled.length > 0);
  assert.deepEqual(settled, [[0, 0]]);
});

test("the body of a fetch handler that nobody reads keeps no slot once its client has left", async () => {
  const [{ client, settled }, leaving] = [settling(), new AbortController()];
  const request = new Request("http://app", { signal: leaving.signal });
  await forFetch.rateLimit(client, [], options("ann"))(() => new Response(new ReadableStream()))(request);
  assert.deepEqual(settled, []);
  leaving.abort();
  await waitUntil(() => request.signal.aborted && settled.length > 0);
  assert.deepEqual(settled[0], [0]);
  await waitUntil(() => settled.length > 1);
  assert.deepEqual(settled, [[0], [100]]);
});

test("the fake cluster settles", async () => {
  const fake = new Onceward("http://fake", { fetch: new FakeCluster().fetch });
  await fake.putPolicy("slots", { algorithm: "concurrency", limit: 1 });
  for (const remaining of [4, 2]) {
    await fake.reserve([{ policy: "slots", key: "ann" }, { policy: "9/h", key: "ann", cost: 5 }], async ({ decision, cost }) => {
      assert.deepEqual([decision.results[1].remaining, (await fake.check("slots", "ann")).allowed], [remaining, false]);
      cost.set(2);
    });
  }
});

test("a mistake in the options of a limit is told at once", () => {
  for (const [limit, wrong, message] of [
    [[], {}, /a limit is/],
    [[], { slots: 5 }, /a limit is/],
    [[], { slots: "5/s" }, /concurrency/],
    [[], { reserve: "tokens" }, /an estimate/],
    [[], { reserve: { tokens: 0 } }, /an estimate/],
    ["tokens", { reserve: { tokens: 5 } }, /each of them once/],
    ["1/s", { plan: "pro" }, /stored policy/],
    ["api", { plan: 5 }, /name of a plan/],
    [[], { slots: "slots", cost: 2 }, /cost needs/],
    ["1/s", { counts: 401 }, /list of statuses/],
    [[], { slots: "slots", counts: [401] }, /counts needs/],
    [[], { slots: "slots", leaseMs: 30 }, /100 to 86400000/],
    ["1/s", { leaseMs: 30_000 }, /leaseMs needs/],
  ]) {
    assert.throws(() => forExpress.rateLimit(onceward, limit, wrong), message);
  }
  assert.throws(() => forExpress.costOf({}), /option reserve/);
});
