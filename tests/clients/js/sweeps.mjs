// With only `database` set, the events of crashed requests are sent. ../receipts/test_orms.py runs this with a database.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Onceward, RECEIPTS_MIGRATION } from "onceward-client";
import { attemptOf, idempotency } from "onceward-client/fetch";
import { FakeCluster } from "onceward-client/testing";
import { newPool } from "./apps/manual.mjs";
import { knex } from "./apps/orms.mjs";
import { logged, nodes, waitUntil } from "./kit.mjs";

const [pool, { db }] = [newPool(), await knex()];
const PATIENT = { deadlineMs: 100_000 };
const events = async (account) => (await (await new Onceward(nodes, PATIENT).request("GET", `/api/v1/app/${account}/msg`)).json()).data?.length ?? 0;
after(() => Promise.all([pool.end(), db.destroy()]));

function client(t, options) {
  const onceward = new Onceward(nodes, { ...PATIENT, ...options });
  t.after(() => onceward.close());
  return onceward;
}

/** Leaves the receipt of a request that crashed after its commit. Returns its account, which has no application. */
async function crash(schema = "public") {
  const account = randomUUID();
  await pool.query(`INSERT INTO ${schema}.onceward_receipts VALUES ('', $1, 'k', '', '{}', '[{"eventType": "paid", "eventId": "1", "payload": {}}]', 9e9)`, [account]);
  return account;
}

/** Sends a request that needs no receipt through new middleware. */
const visit = (onceward, database) => idempotency(onceward, { account: String, database })(() => new Response())(new Request("http://app"));

const tenant = new AsyncLocalStorage();
const ofTenant = (work) => db.transaction(async (tx) => {
  await tx.raw(`SET LOCAL search_path = ${tenant.getStore().schema}`);
  await work(tx, async (parts, ...values) => (await tx.raw(parts.join("?"), values)).rows);
});

async function newSchema() {
  const schema = `s${randomUUID().replaceAll("-", "")}`;
  await pool.query(`CREATE SCHEMA ${schema}; SET LOCAL search_path = ${schema}; ${RECEIPTS_MIGRATION}`);
  return schema;
}

/** Returns a function that lets minutes pass until a condition holds. */
function clockOf(t) {
  const now = performance.now.bind(performance);
  let skippedMs = 0;
  t.mock.method(performance, "now", () => now() + skippedMs);
  return async (condition) => {
    for (const end = now() + 30_000; !(await condition()); await sleep(100)) {
      assert.ok(now() < end, `never: ${condition}`);
      skippedMs += 60_000;
    }
  };
}

test("middleware sweeps from its first request on, again each minute, and after an outage of its database", async (t) => {
  const [lines, skipMinutesUntil, first] = [logged(t), clockOf(t), await crash()];
  await visit(client(t), pool);
  await waitUntil(() => events(first));
  await waitUntil(async () => (await pool.query("SELECT FROM onceward_receipts WHERE unsent IS NOT NULL")).rowCount === 0);
  await pool.query("ALTER TABLE onceward_receipts RENAME TO away");
  await skipMinutesUntil(() => lines.some((line) => line.includes("not swept")));
  await pool.query("ALTER TABLE away RENAME TO onceward_receipts");
  const second = await crash();
  await skipMinutesUntil(() => events(second));
});

test("each tenant's schema is swept once a receipt has used it, until close", async (t) => {
  const [onceward, closed, lines] = [client(t), client(t), logged(t)];
  const schemas = [await newSchema(), await newSchema(), await newSchema(), await newSchema()];
  const [ofClosed, unused, ...used] = await Promise.all(schemas.map(crash));
  const pay = (own, schema) => tenant.run({ schema }, () => own.once(randomUUID(), "k", (tx) => void tx, { database: ofTenant }));
  await tenant.run({ schema: schemas[0] }, () => closed.once(randomUUID(), "k", (tx) => void (tx && closed.close()), { database: ofTenant }));
  await visit(onceward, ofTenant);
  for (const schema of schemas.slice(2)) await pay(onceward, schema);
  for (const account of used) await waitUntil(() => events(account));
  assert.deepEqual([await events(ofClosed), await events(unused), lines], [0, 0, []]);
});

test("events that the cluster refuses stay in the table, and the response is stored", async (t) => {
  logged(t);
  for (const [change, left] of [[() => new Response(null, { status: 403 }), ["good", "bad"]], [(body) => body.replace('"bad"', '"no type!"'), ["bad"]]]) {
    async function refusing(url, init) {
      const changed = init.body?.includes('"bad"') ? change(init.body) : init.body;
      return typeof changed === "object" ? changed : await fetch(url, { ...init, body: changed });
    }
    const [onceward, account] = [client(t, { fetch: refusing }), randomUUID()];
    const handler = idempotency(onceward, { account: () => account, database: pool })((request) => (["good", "bad"].forEach((type) => attemptOf(request).publish(type, {})), new Response()));
    assert.equal((await handler(new Request("http://app", { method: "POST", headers: { "idempotency-key": "k" } }))).status, 200);
    await onceward.close();
    const unsent = async () => (await pool.query("SELECT unsent FROM onceward_receipts WHERE account = $1 ORDER BY key", [account])).rows.flatMap((row) => JSON.parse(row.unsent) ?? []);
    await waitUntil(async () => (await unsent()).length === left.length);
    assert.deepEqual((await unsent()).map(({ eventType, application }) => application ?? eventType), left);
    assert.deepEqual([await events(account), (await (await onceward.request("GET", `/v1/idempotency/${account}/k`)).json()).state], [2 - left.length, "completed"]);
    await pool.query("DELETE FROM onceward_receipts WHERE account = $1", [account]);
  }
});

test("a sweep waits for no row that a frozen one has locked", async (t) => {
  const [schema, frozen] = [await newSchema(), await pool.connect()];
  t.after(() => frozen.release(true));
  const [locked, free] = [await crash(schema), await crash(schema)];
  await pool.query(`INSERT INTO ${schema}.onceward_receipts VALUES ('', '${locked}', 'old', '', '{}', NULL, 0), ('', '${free}', 'old', '', '{}', NULL, 0)`);
  await frozen.query(`BEGIN; UPDATE ${schema}.onceward_receipts SET unsent = NULL WHERE account = '${locked}'`);
  const impatient = (work) => ofTenant(async (tx, sql) => (await tx.raw("SET LOCAL lock_timeout = 1000"), work(tx, sql)));
  await tenant.run({ schema }, () => client(t).sweep(impatient));
  const left = async (account) => (await pool.query(`SELECT key, unsent IS NULL AS sent FROM ${schema}.onceward_receipts WHERE account = $1 ORDER BY key`, [account])).rows;
  assert.deepEqual([await left(free), (await left(locked)).length], [[{ key: "k", sent: true }], 2]);
});

test("the sweep keeps no process alive", () => {
  // Knex never closes its last connections by itself. The script lasts long enough for a sweep.
  for (const [use, end] of [["", ""], ['await handler(new Request("http://app"))', "await orm.destroy()"]]) {
    const code = `import knex from "knex"; import { Onceward } from "onceward-client"; import { idempotency } from "onceward-client/fetch";
      const orm = knex({ client: "pg", connection: process.env.DATABASE_URL });
      const database = (work) => orm.transaction((tx) => work(tx, async (parts, ...values) => (await tx.raw(parts.join("?"), values)).rows));
      const handler = idempotency(new Onceward("${nodes[0]}"), { account: String, database })(() => new Response());
      ${use}; await new Promise((resolve) => setTimeout(resolve, 3_000)); ${end}`;
    execFileSync(process.execPath, ["--input-type=module", "--eval", code], { timeout: 30_000 });
  }
});

// It comes last, because a process remembers that it has made a fake.
test("a fake cluster gets no events of the table", async (t) => {
  const [cluster, ofFake, ofReal] = [new FakeCluster(), await newSchema(), await newSchema()];
  const [, account] = [await crash(ofFake), await crash(ofReal)];
  for (const fetch of [cluster.fetch, (...args) => cluster.fetch(...args)]) {
    const onceward = client(t, { fetch });
    await tenant.run({ schema: ofFake }, () => visit(onceward, ofTenant).then(() => onceward.once("ann", randomUUID(), (tx) => void tx, { database: ofTenant })));
  }
  // Tables are swept in turn, so this one comes after the fake's.
  await tenant.run({ schema: ofReal }, () => client(t).once(account, "other", (tx) => void tx, { database: ofTenant }));
  await waitUntil(() => events(account));
  assert.deepEqual([...cluster.messages], []);
});
