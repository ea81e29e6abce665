// A route with a receipt behind idempotency middleware for the whole application. ../receipts/test_orms.py runs this
// with a database.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer, request as send } from "node:http";
import { after, test } from "node:test";
import express from "express";
import { Onceward } from "onceward-client";
import { attemptOf, idempotency, rateLimit } from "onceward-client/express";
import { LAYERED } from "./apps/layered.mjs";
import { newPool } from "./apps/manual.mjs";
import { listen, logged, nodes, PATIENT, tally, waitUntil } from "./kit.mjs";

const [onceward, pool, otherPool] = [new Onceward(nodes, { deadlineMs: 100_000 }), newPool(), newPool()];
const payments = async (ref) => (await pool.query("SELECT id FROM payments WHERE ref = $1", [ref])).rows;
const receipts = async (key) => (await pool.query("SELECT scope, account FROM onceward_receipts WHERE key = $1", [key])).rows;
const events = async (account) => ((await (await onceward.request("GET", `/api/v1/app/${account}/msg`)).json()).data ?? []).map(({ eventType }) => eventType).sort();
const stateOf = async (account, key) => (await (await onceward.request("GET", `/v1/idempotency/${account}/${key}`)).json()).state;
const insert = async (attempt, ref) => (await attempt.transaction.query("INSERT INTO payments (ref) VALUES ($1) RETURNING id", [ref])).rows[0];
after(() => Promise.all([pool.end(), otherPool.end()]));

/** Starts an application. Its `ref` is the key, the outer account, and the name of its payments. */
async function start(t, build, { outer, inner, between = () => {}, then = () => {}, account = (ref) => ref }) {
  const [ref, lines] = [randomUUID(), logged(t)];
  async function handle(attempt) {
    const payment = await insert(attempt, ref);
    attempt.publish("paid", payment);
    then(attempt);
    return payment;
  }
  const usual = { account: () => ref, waitMs: 100_000 };
  const url = await listen(t, await build({ onceward, outer: { ...usual, ...outer }, inner: { ...usual, account: () => account(ref), database: pool, ...inner }, between, handle }));
  // The space is lost when the body is parsed.
  const post = (body = '{"amount": 1}', key = { "idempotency-key": ref }) => fetch(url, { method: "POST", headers: { "content-type": "application/json", ...key }, body });
  async function assertPaidOnce(response) {
    assert.deepEqual([response.status, response.headers.get("x-between")], [201, "set"]);
    assert.deepEqual([await response.json()], await payments(ref));
  }
  return { ref, post, assertPaidOnce, warnings: () => lines.filter((line) => !line.includes?.("swept")) };
}

const SETUPS = {
  "the same account": {},
  "another scope": { outer: { scope: "app" }, inner: { scope: "payments" } },
  "another account": { account: (ref) => `of-${ref}` },
  "another database": { outer: { database: otherPool, scope: "app" } },
};

for (const [framework, build] of Object.entries(LAYERED)) {
  for (const [name, setup] of Object.entries(SETUPS)) {
    test(`in ${framework}, an inner layer with ${name} commits once`, async (t) => {
      let fails = true;
      const { ref, post, assertPaidOnce, warnings } = await start(t, build, { ...setup, then: () => assert.ok(!fails) });
      const account = setup.account?.(ref) ?? ref;
      assert.equal((await post(undefined, {})).status, 400);
      assert.equal((await post()).status, 500);
      assert.deepEqual([await payments(ref), await stateOf(ref, ref), await stateOf(account, ref)], [[], undefined, undefined]);

      fails = false;
      for (const response of [...(await Promise.all([1, 2, 3, 4, 5].map(() => post()))), await post()]) await assertPaidOnce(response);
      assert.equal((await post('{"amount": 2}')).status, 422);
      assert.deepEqual(await receipts(ref), [{ scope: setup.inner?.scope ?? "", account }]);
      assert.equal(await stateOf(ref, ref), account === ref ? "completed" : undefined);

      await onceward.request("DELETE", `/v1/idempotency/${account}/${ref}`);
      await assertPaidOnce(await post());
      assert.deepEqual(await events(account), ["paid"]);
      assert.equal(warnings().filter((line) => /POST \/.* when/.test(line)).length, 1);
      await waitUntil(() => [pool, otherPool].every(({ idleCount, totalCount }) => idleCount === totalCount));
    });
  }

  test(`in ${framework}, the outer attempt leads to the inner one, with its events`, async (t) => {
    let outer;
    function then(inner) {
      for (const name of ["account", "token", "transaction"]) assert.equal(outer[name], inner[name]);
      outer.publish("during", {});
    }
    const { ref, post, assertPaidOnce } = await start(t, build, { between: (attempt) => (outer = attempt).publish("before", {}), then });
    await assertPaidOnce(await post());
    assert.deepEqual(await events(ref), ["before", "during", "paid"]);
  });

  test(`in ${framework}, the inner layer has its own bound for the body`, async (t) => {
    const { ref, post } = await start(t, build, { inner: { maxBodyBytes: 2 } });
    assert.deepEqual([(await post()).status, await stateOf(ref, ref)], [413, undefined]);
  });

  test(`in ${framework}, two layers with one database share a transaction`, async (t) => {
    const { ref, post, warnings } = await start(t, build, { outer: { database: pool }, between: (attempt) => insert(attempt, attempt.key) });
    assert.deepEqual([(await post()).status, (await payments(ref)).length, warnings()], [201, 2, []]);
  });

  test(`in ${framework}, an inner layer that finds no account leaves no key`, async (t) => {
    const { ref, post } = await start(t, build, { outer: { frees: [] }, account: () => undefined });
    assert.deepEqual([(await post()).status, await stateOf(ref, ref)], [401, undefined]);
  });

  test(`in ${framework}, when leaves the route to the inner layer without a warning`, async (t) => {
    const { post, assertPaidOnce, warnings } = await start(t, build, { outer: { when: () => false } });
    await assertPaidOnce(await post());
    assert.deepEqual(warnings(), []);
  });
}

test("the warning says what the outer layer still does", async (t) => {
  const { post, warnings } = await start(t, LAYERED.fetch, {});
  await post();
  assert.match(warnings()[0], /stores errors.*hide a committed receipt.*maxBodyBytes.*when/);
});

test("handlers that commit by themselves keep the whole pool that their receipts name", async (t) => {
  logged(t);
  const [ref, shared] = [randomUUID(), newPool()];
  shared.on("connect", (client) => void client.query("SET application_name = 'listener'"));
  const options = { account: () => ref, leaseMs: 600_000 };
  let lent = 0;
  async function lend(_, response, next) {
    response.locals.client = await shared.connect();
    response.on("close", () => response.locals.client.release());
    lent++;
    await waitUntil(() => lent >= shared.options.max);
    next();
  }
  const app = express().use(idempotency(onceward, options));
  app.post("/", lend, idempotency(onceward, { ...options, database: shared }), async (request, response) => {
    await response.locals.client.query("INSERT INTO payments (ref) VALUES ($1)", [ref]);
    response.json((await attemptOf(request).transaction.query("SHOW application_name")).rows[0].application_name);
  });
  const url = await listen(t, createServer(app));
  const names = tally(30, async (key) => await (await fetch(url, { method: "POST", headers: { "idempotency-key": `${key}` } })).json());
  await waitUntil(async () => (await payments(ref)).length === 30);
  assert.deepEqual(await names, { listener: 30 });
  await shared.end();
});

test("a warning says that writes in the outer layer's transaction are rolled back", async (t) => {
  const { post, assertPaidOnce, warnings } = await start(t, LAYERED.fetch, { outer: { database: otherPool }, between: (attempt) => insert(attempt, attempt.key) });
  await assertPaidOnce(await post());
  assert.equal(warnings().filter((line) => /rolled back.*same database/.test(line)).length, 1);
});

test("a request whose client leaves between the layers commits, and then frees its slot", async (t) => {
  logged(t);
  const ref = randomUUID();
  await onceward.putPolicy(ref, { algorithm: "concurrency", limit: 1, on_unavailable: "deny", timeout_ms: 2_000 });
  const slotsLeft = async () => (await onceward.usage(ref, ref)).remaining;
  let [client, socket, leftInHandler] = [];
  const app = express().use(rateLimit(onceward, [], { key: () => ref, slots: ref, leaseMs: 3_600_000, ...PATIENT }), idempotency(onceward, { account: () => ref }));
  app.use((_, __, next) => void (socket.once("close", () => next()), client.destroy()));
  app.post("/", idempotency(onceward, { account: () => ref, database: pool }), express.json(), async (request, response) => {
    leftInHandler = await slotsLeft();
    response.json(await insert(attemptOf(request), request.body.ref));
  });
  const url = await listen(t, createServer(app).on("connection", (accepted) => (socket = accepted)));
  client = send(url, { method: "POST", headers: { "idempotency-key": ref, "content-type": "application/json" } });
  await once(client.end(JSON.stringify({ ref })), "error");
  await waitUntil(async () => (await stateOf(ref, ref)) === "completed" && (await slotsLeft()) === 1);
  assert.deepEqual([(await payments(ref)).length, leftInHandler], [1, 0]);
});

test("the inner layer takes the key from the header of the outer one", async (t) => {
  const app = await start(t, LAYERED.Express, { outer: { keyHeader: "X-Key" } });
  await app.assertPaidOnce(await app.post(undefined, { "x-key": app.ref }));
  assert.equal((await receipts(app.ref)).length, 1);
});
