// What receipts ask of PostgreSQL. ../receipts/test_orms.py runs this with a database.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, test } from "node:test";
import { Onceward, RECEIPTS_MIGRATION } from "onceward-client";
import { attemptOf, idempotency } from "onceward-client/fetch";
import { newPool } from "./apps/manual.mjs";
import { drizzle, knex, kysely, prisma, prisma7 } from "./apps/orms.mjs";
import { logged, loggedRarely, nodes, waitUntil } from "./kit.mjs";

const [onceward, pool, { db }] = [new Onceward(nodes, { deadlineMs: 100_000 }), newPool(), await knex()];
const count = async (query) => Number((await pool.query(`SELECT count(*) FROM (${query}) AS found`)).rows[0].count);
const tag = (tx) => async (parts, ...values) => (await tx.raw(parts.join("?"), values)).rows;
const post = (handler) => handler(new Request("http://app", { method: "POST", headers: { "idempotency-key": randomUUID() } }));
after(() => Promise.all([pool.end(), db.destroy()]));

// It comes first, because a process logs this warning rarely.
test("a handler that never touches the transaction of its ORM causes one warning", async (t) => {
  const lines = loggedRarely(t);
  const keyed = idempotency(onceward, { account: () => "unused", database: (work) => db.transaction((tx) => work(tx, tag(tx))) });
  for (const [handler, warnings] of [
    [async (request) => Response.json(await attemptOf(request).transaction("payments")), 0],
    [() => new Response(null, { status: 404 }), 0],
    [(request) => (attemptOf(request).publish("paid", {}), new Response()), 1],
  ]) {
    for (let n = 0; n < 3; n++) await post(keyed(handler));
    assert.equal(lines.filter((line) => line.includes("has not used attempt.transaction")).length, warnings);
  }
});

test("the warning of an unused transaction names the route, and covers redirects and once", async (t) => {
  const [lines, own] = [logged(t), new Onceward(nodes, { deadlineMs: 100_000 })];
  let now = performance.now();
  t.mock.method(performance, "now", () => now);
  async function warned(act) {
    now += 10_000;
    await act().catch(() => {});
    return lines.splice(0).filter((line) => line.includes("has not used"));
  }
  for (const [database, use] of [[pool, (tx) => tx.query("SELECT 1")], [(work) => db.transaction((tx) => work(tx, tag(tx))), (tx) => tx.raw("SELECT 1")]]) {
    const keyed = idempotency(own, { account: () => "unused", database });
    for (const [status, warnings] of [[201, 1], [303, 1], [502, 1], [307, 0], [402, 0]]) {
      const said = await warned(() => post(keyed(() => new Response(null, { status }))));
      assert.deepEqual(said.map((line) => /POST \/ has not used.*harmless if it wrote nothing/.test(line)), Array(warnings).fill(true), `${status}`);
    }
    assert.deepEqual(await warned(() => post(keyed((request) => (attemptOf(request).release(), new Response(null, { status: 503 }))))), []);
    for (const [work, warnings] of [[() => 1, 1], [() => assert.fail(), 1], [(tx) => use(tx).then(() => 1), 0], [(...all) => use(...all).then(() => 1), 0], [(tx) => use(tx).then(() => assert.fail()), 0]]) {
      assert.equal((await warned(() => own.once("unused", randomUUID(), work, { database }))).length, warnings, `${work}`);
    }
  }
});

test("a copy of an attempt has its transaction", async () => {
  const keyed = idempotency(onceward, { account: () => "copied", database: pool });
  const response = await post(keyed(async (request) => Response.json((await { ...attemptOf(request) }.transaction.query("SELECT 1 AS one")).rows)));
  assert.deepEqual(await response.json(), [{ one: 1 }]);
});

test("requests can use each connection of their pool", async () => {
  const small = newPool();
  Object.assign(small.options, { max: 2, connectionTimeoutMillis: 60_000 });
  const keyed = idempotency(onceward, { account: () => "nested", database: small });
  const answer = async (request) => Response.json((await attemptOf(request).transaction.query("SELECT 1")).rowCount);
  assert.equal(await (await post(keyed(async (request) => (await answer(request), await post(keyed(answer)))))).json(), 1);
  await small.end();
});

test("migrations can run at once, and beside a payment", async () => {
  for (let round = 0; round < 5; round++) {
    await pool.query("DROP TABLE onceward_receipts");
    await Promise.all([1, 2, 3, 4].map(() => pool.query(RECEIPTS_MIGRATION)));
  }
  await onceward.once(randomUUID(), "k", async () => void (await pool.query(`SET LOCAL lock_timeout = 1000; ${RECEIPTS_MIGRATION}`)), { database: pool });
});

test("a response doesn't wait for the cluster, and events that wait together travel in one call", async (t) => {
  const [account, sizes, { promise: opened, resolve: open }] = [randomUUID(), [], Promise.withResolvers()];
  const held = async (url, init) => {
    if (url.endsWith("messages")) sizes.push(JSON.parse(init.body).messages.length);
    if (!url.endsWith("begin")) await opened;
    return await fetch(url, init);
  };
  const client = new Onceward(nodes, { fetch: held, deadlineMs: 100_000 });
  t.after(() => client.close());
  const handler = idempotency(client, { account: () => account, database: pool })((request) => (attemptOf(request).publish("paid", { n: 1 }), new Response()));
  for (let n = 0; n < 8; n++) assert.equal((await post(handler)).status, 200);
  open();
  await waitUntil(async () => (await count(`SELECT FROM onceward_receipts WHERE account = '${account}' AND unsent IS NOT NULL`)) === 0);
  assert.ok(Math.max(...sizes) >= 7, `${sizes}`);
});

test("a wrong function commits nothing", async (t) => {
  logged(t);
  const wrong = [
    [db, /not this client/],
    [(work) => db.transaction((tx) => work(tx, tag(db))), /must use the transaction/],
    [(work) => db.transaction((tx) => work(tx)), /database must return/],
    [(work) => db.transaction((tx) => work(tx, (parts, ...values) => tx.raw(parts.join("?"), values))), /the rows/],
    [(work) => void db.transaction((tx) => work(tx, tag(tx))).catch(() => {}), /database must return/],
    [(work) => db.transaction((tx) => work(tx, tag(tx)).then(async () => (await tx("payments")).length && assert.fail())).catch(() => {}), /pass its errors on/],
  ];
  for (const [database, advice] of wrong) await assert.rejects(onceward.once("wrong", randomUUID(), async (tx) => void (await tx("payments").insert({})), { database }), advice);
  assert.equal(await count("SELECT ref FROM payments UNION SELECT key FROM onceward_receipts WHERE account = 'wrong'"), 0);
});

test("a thrown redirect doesn't pass for a success", async (t) => {
  logged(t);
  const keyed = idempotency(onceward, { account: () => "thrown", database: pool });
  for (const thrown of [Response.redirect("http://app", 303), { digest: "NEXT_REDIRECT;replace" }]) assert.equal((await post(keyed(() => Promise.reject(thrown)))).status, 500);
});

test("work that hangs is rolled back at its bound", async (t) => {
  logged(t);
  const account = randomUUID();
  await new Promise((begun) => onceward.once(account, "k", () => new Promise(() => begun()), { database: pool, leaseMs: 3_000, renewForMs: 2_500 }));
  await waitUntil(() => pool.idleCount === pool.totalCount);
  assert.equal(await onceward.once(account, "k", () => 1, { database: pool }), 1);
});

for (const orm of [drizzle, kysely, prisma, prisma7]) {
  test(`${orm.name} releases a connection whose BEGIN fails`, async (t) => {
    logged(t);
    const own = newPool();
    const { database } = await orm(own);
    own.once("acquire", (client) => client.connection.stream.destroy());
    await assert.rejects(database(String));
    assert.equal(own.totalCount, own.idleCount);
    await own.end();
  });
}

test("Drizzle writes nothing outside of its transaction", async (t) => {
  const [{ db: pooled, sql, insert, run }, client] = [await drizzle(), await pool.connect()];
  t.after(() => Promise.all([client.release(), pooled.$client.end()]));
  const once = (orm, work) => onceward.once("late", randomUUID(), work, { database: (inner) => orm.transaction((tx) => inner(tx, async (...query) => (await tx.execute(sql(...query))).rows)) });
  let late;
  await assert.rejects(once(pooled, (tx) => Promise.all([(late = run(tx, "SELECT pg_sleep(0.1)").then(() => insert(tx, "late"))), Promise.reject(new Error())])));
  await assert.rejects(late);
  const single = (await import("drizzle-orm/node-postgres")).drizzle(client);
  await assert.rejects(once(single, (tx) => assert.rejects(once(single, String), /a Pool/).then(() => insert(tx, "shared"))));
  assert.equal((await run(single, "SELECT FROM payments")).rowCount, 0);
});

test("a receipt on a pool keeps the response out of its statements' texts", async () => {
  for (const options of [{}, { pipeline: true }]) {
    const [database, texts, key] = [new pool.constructor({ ...pool.options, ...options }), [], randomUUID()];
    const pay = (work) => onceward.once("trips", key, work, { database });
    await onceward.once("trips", randomUUID(), (tx) => tx.query("SELECT 1").then(() => 1), { database });
    database.once("acquire", (client) => {
      const { query } = client;
      client.query = (...all) => (texts.push(all[0].text ?? all[0]), query.apply(client, all));
    });
    assert.equal(await pay((tx) => tx.query("SELECT 1").then(() => "it's $1 \\ private")), "it's $1 \\ private");
    assert.deepEqual([texts.length, texts.join().includes("private")], [4, false]);
    await onceward.request("DELETE", `/v1/idempotency/trips/${key}`);
    assert.equal(await pay(assert.fail), "it's $1 \\ private");
    await database.end();
  }
});
