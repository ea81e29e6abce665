// Events in the app's own transactions, with node-pg and each ORM. ../receipts/test_orms.py runs this with a database.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import express from "express";
import { Onceward } from "onceward-client";
import { attemptOf, idempotency } from "onceward-client/express";
import * as ofFetch from "onceward-client/fetch";
import pg from "pg";
import { newPool } from "./apps/manual.mjs";
import * as orms from "./apps/orms.mjs";

const NODES = process.env.ONCEWARD_NODES.split(" ");
const DEAD = "http://127.0.0.1:1";
const [pool, reader, name] = [newPool(), new Onceward(NODES, { deadlineMs: 100_000 }), () => crypto.randomUUID()];
after(() => pool.end());

function clientOf(context, nodes, options) {
  const client = new Onceward(nodes, options);
  context.after(() => client.close());
  return client;
}

async function until(look) {
  for (const end = Date.now() + 120_000; !(await look()); await sleep(20)) assert.ok(Date.now() < end, "this never happened");
}

/** The payloads of an account's messages, oldest first. */
async function published(account) {
  const found = [];
  for (let query = "", page; !page?.done; query = `&iterator=${page.iterator}`) {
    const response = await reader.request("GET", `/api/v1/app/${encodeURIComponent(account)}/msg?limit=250${query}`);
    if (response.status === 404) break;
    page = await response.json();
    found.push(...page.data.map(({ payload }) => payload));
  }
  return found.reverse();
}

const rowsOf = async (account) => (await pool.query("SELECT scope FROM onceward_receipts WHERE account = $1 AND unsent IS NOT NULL", [account])).rows;
const sent = (account) => until(async () => (await rowsOf(account)).length === 0).then(() => published(account));

async function inTransaction(work, begin = "BEGIN") {
  const client = await pool.connect();
  try {
    await client.query(begin);
    await work(client);
    await client.query("COMMIT");
  } catch (error) {
    await client.query("ROLLBACK");
    throw error;
  } finally {
    client.release();
  }
}

/** It inserts events, and sends none. */
const writeOnly = (context) => clientOf(context, DEAD, { database: pool, deadlineMs: 1 });

const libraries = { pg: async () => ({ db: pool, database: pool }), ...orms };
for (const [kind, open] of Object.entries(libraries)) {
  test(`with ${kind}, an event exists if and only if its transaction commits`, async (context) => {
    const [{ db, database }, account] = [await open(), `o'${name()} ?$1\\`];
    const onceward = clientOf(context, NODES, { database });
    const transact = kind === "pg" ? inTransaction : (work) => (db.$transaction ?? db.transaction).call(db, ...(kind === "kysely" ? [] : [work]));
    const run = (work) => (kind === "kysely" ? transact().execute(work) : transact(work));
    const payload = { text: "it's ? $1 :name \\ \u0000 ü 💶" };
    await assert.rejects(run(async (transaction) => {
      await onceward.publish(account, "lost", {}, { transaction });
      throw new Error("undone");
    }), /undone/);
    await run(async (transaction) => {
      await onceward.publish(account, "paid", payload, { transaction });
      await assert.rejects(onceward.publish(account, "no type", {}, { transaction }), /eventType must be/);
      await assert.rejects(onceward.publish(undefined, "paid", {}, { transaction }), /account of an event/);
      assert.equal(await onceward.publish(account, "paid", { n: 2 }, { transaction, eventId: "second" }), "second");
    });
    // This statement may follow the ROLLBACK on its connection.
    let late;
    await assert.rejects(run((transaction) => {
      late = sleep(50).then(() => onceward.publish(account, "lost", {}, { transaction }));
      return Promise.reject(new Error("undone"));
    }), /undone/);
    await assert.rejects(late);
    assert.deepEqual(await sent(account), [payload, { n: 2 }]);
    for (const transaction of [db, undefined]) await assert.rejects(onceward.publish(account, "paid", {}, { transaction }), /transaction must be/);
  });
}

test("a savepoint takes its event with it, and a connection outside of a transaction is refused", async (context) => {
  const [onceward, account, client] = [clientOf(context, NODES, { database: pool }), name(), await pool.connect()];
  await assert.rejects(onceward.publish(account, "paid", {}, { transaction: client }).finally(() => client.release()), /after BEGIN/);
  await inTransaction(async (transaction) => {
    await assert.rejects(reader.publish(account, "paid", {}, { transaction }), /the option database/);
    await transaction.query("SAVEPOINT own");
    await onceward.publish(account, "lost", {}, { transaction });
    await transaction.query("ROLLBACK TO own");
    await onceward.publish(account, "paid", { n: 1 }, { transaction });
    // The commit comes after the first rounds.
    await sleep(400);
  });
  assert.deepEqual(await sent(account), [{ n: 1 }]);
});

test("a transaction of another database than the client's is refused, and leaves no row", async (context) => {
  const [other, account] = [new pg.Pool({ connectionString: process.env.OTHER_DATABASE_URL }), name()];
  const [onceward, own] = [clientOf(context, NODES, { database: other, deadlineMs: 600_000 }), await other.connect()];
  context.after(() => own.release() ?? other.end());
  for (const n of [1, 2]) {
    await inTransaction(async (transaction) => {
      await transaction.query("SELECT txid_current()");
      await assert.rejects(onceward.publish(account, "astray", {}, { transaction }), /another database/);
    });
    await own.query("BEGIN");
    await onceward.publish(account, "paid", { n }, { transaction: own });
    await own.query("COMMIT");
  }
  await onceward.close();
  assert.deepEqual([await rowsOf(account), await published(account)], [[], [{ n: 1 }, { n: 2 }]]);
});

test("a client that knows its database refuses another one while its pool is busy", async (context) => {
  const [other, account] = [new pg.Pool({ connectionString: process.env.OTHER_DATABASE_URL, max: 1 }), name()];
  const onceward = clientOf(context, NODES, { database: other });
  const transaction = await other.connect();
  await transaction.query("BEGIN");
  await onceward.publish(account, "lost", {}, { transaction });
  await transaction.query("ROLLBACK").finally(() => transaction.release());
  // The pool serves the client's question first.
  const busy = await other.connect();
  context.after(() => busy.release() ?? other.end());
  await assert.rejects(inTransaction((transaction) => onceward.publish(account, "astray", {}, { transaction })), /another database/);
});

test("a transaction that has its pool's only connection can publish", async (context) => {
  const [single, account] = [new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 1 }), name()];
  const [onceward, transaction] = [clientOf(context, NODES, { database: single }), await single.connect()];
  context.after(() => single.end());
  await transaction.query("BEGIN");
  for (const n of [1, 2]) await onceward.publish(account, "paid", { n }, { transaction });
  await transaction.query("COMMIT");
  transaction.release();
  assert.deepEqual(await sent(account), [{ n: 1 }, { n: 2 }]);
});

test("an event doesn't land in the transaction of its connection's next user", async (context) => {
  const [onceward, account, transaction] = [clientOf(context, NODES, { database: pool }), name(), await pool.connect()];
  context.after(() => transaction.release());
  let hasEnded = false;
  const query = async (...statement) => {
    const result = await transaction.query(...statement);
    if (!hasEnded) await transaction.query("ROLLBACK; BEGIN; SELECT txid_current()");
    hasEnded = true;
    return result;
  };
  await transaction.query("BEGIN");
  await assert.rejects(onceward.publish(account, "lost", {}, { transaction: { query } }), /transaction must be/);
  await transaction.query("COMMIT");
  assert.deepEqual(await sent(account), []);
});

test("an event doesn't land in a receipt that has got its released connection", async (context) => {
  const [single, account] = [new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 1 }), name()];
  const [onceward, transaction] = [clientOf(context, NODES, { database: single }), await single.connect()];
  context.after(() => single.end());
  transaction.release();
  await onceward.once(account, "k", async (own) => {
    await own.query("SELECT");
    await assert.rejects(onceward.publish(account, "lost", {}, { transaction }), /transaction must be/);
  }, { database: single });
  assert.deepEqual(await sent(account), []);
});

test("a stream without a key begins before it ends, once its transaction is committed", async (context) => {
  const [onceward, account, options] = [clientOf(context, NODES), name(), { account: () => account, database: pool, required: false }];
  const server = express().post("/", idempotency(onceward, options), (request, response) => {
    attemptOf(request).publish("begun", {});
    response.type("text/event-stream").write("first");
  }).listen(0, "127.0.0.1");
  context.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  const handler = ofFetch.idempotency(onceward, options)((request) => {
    ofFetch.attemptOf(request).publish("begun", {});
    return new Response(new ReadableStream({ start: (stream) => stream.enqueue(Buffer.from("first")) }), { headers: { "content-type": "application/x-ndjson" } });
  });
  for (const call of [fetch, handler]) {
    const { body } = await call(new Request(`http://127.0.0.1:${server.address().port}`, { method: "POST" }));
    assert.equal(Buffer.from((await body.getReader().read()).value).toString(), "first");
  }
  assert.deepEqual(await sent(account), [{}, {}]);
});

test("a handler that writes its response in parts publishes with a key and without", async (context) => {
  const [onceward, account] = [clientOf(context, NODES), name()];
  const server = express().post("/", idempotency(onceward, { account: () => account, database: pool, required: false }), async (request, response) => {
    response.write("id\n");
    await sleep(20);
    await attemptOf(request).transaction.query("SELECT");
    attemptOf(request).publish("exported", {});
    response.end();
  }).listen(0, "127.0.0.1");
  context.after(() => server.close());
  await once(server, "listening");
  for (const headers of [{}, { "idempotency-key": "k" }]) assert.equal(await (await fetch(`http://127.0.0.1:${server.address().port}`, { method: "POST", headers })).text(), "id\n");
  assert.deepEqual(await sent(account), [{}, {}]);
});

test("a backlog of several pages keeps its order while several senders race", async (context) => {
  const [writer, accounts, numbers] = [writeOnly(context), [name(), name(), name()], Array.from({ length: 700 }, (_, n) => n)];
  await Promise.all(accounts.map(async (account) => {
    for (const n of numbers) await inTransaction((transaction) => writer.publish(account, "paid", { n, pad: "x".repeat(n % 100 === 0 ? 600_000 : 0) }, { transaction }));
  }));
  await pool.query("UPDATE onceward_receipts SET expires_at = expires_at - 60 WHERE account = $1", [accounts[0]]);
  assert.ok((await writer.unsentAgeMs()) >= 60_000);
  await Promise.all([1, 2, 3].map(() => reader.sweep(pool)));
  for (const account of accounts) assert.deepEqual((await sent(account)).map(({ n }) => n), numbers);
  assert.equal(await writer.unsentAgeMs(), 0);
});

test("a process that publishes also sends the older events of another one first", async (context) => {
  const [writer, account] = [writeOnly(context), name()];
  await inTransaction((transaction) => writer.publish(account, "paid", { n: 1 }, { transaction }));
  await reader.once(name(), "k", (transaction) => reader.publish(account, "paid", { n: 2 }, { transaction }), { database: pool });
  assert.deepEqual(await sent(account), [{ n: 1 }, { n: 2 }]);
  await reader.close();
});

test("a new process sends what a killed one has left, and a script its own events", async () => {
  const account = name();
  const script = (nodes, end, env) => promisify(execFile)(process.execPath, ["--input-type=module", "-e", `
    import { Onceward } from "onceward-client";
    import pg from "pg";
    const database = new pg.Pool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true });
    const [onceward, transaction] = [new Onceward("${nodes}", { database }), await database.connect()];
    await transaction.query("BEGIN");
    await onceward.publish("${account}", "paid", {}, { transaction });
    await transaction.query("COMMIT");
    transaction.release();
    ${end}`], { env: { ...process.env, ...env } });
  for (const env of [{}, { K_SERVICE: "serverless" }]) await script(NODES[0], "await onceward.close(); await database.end();", env);
  assert.deepEqual(await published(account), [{}, {}]);
  await assert.rejects(script(DEAD, 'process.kill(process.pid, "SIGKILL")'));
  const restarted = new Onceward(NODES, { database: pool });
  assert.deepEqual(await sent(account).finally(() => restarted.close()), [{}, {}, {}]);
});

test("a refused event stays, and holds no other up", async (context) => {
  context.mock.method(console, "error", () => {});
  const [writer, account] = [writeOnly(context), name()];
  for (const n of [1, 2]) await inTransaction((transaction) => writer.publish(account, `type${n}`, { n }, { transaction }));
  await pool.query(`UPDATE onceward_receipts SET unsent = replace(replace(unsent, 'type1', 'no type'), '"n":1', '"n":1e400') WHERE account = $1`, [account]);
  assert.deepEqual([(await reader.sweep(pool)).refused, await published(account), await rowsOf(account)], [1, [{ n: 2 }], [{ scope: "onceward:refused" }]]);
  await pool.query("UPDATE onceward_receipts SET unsent = replace(unsent, 'no type', 'type1') WHERE account = $1", [account]);
  await reader.sweep(pool);
  // A number that JavaScript can't hold has arrived as it was written.
  assert.deepEqual(await sent(account), [{ n: 2 }, { n: Infinity }]);
});

test("an event whose id belongs to another one stays, and a true repeat doesn't", async (context) => {
  context.mock.method(console, "error", () => {});
  const [writer, account] = [writeOnly(context), name()];
  for (const type of ["paid", "paid", "shipped"]) await inTransaction((transaction) => writer.publish(account, type, {}, { transaction, eventId: "7" }));
  await reader.sweep(pool);
  assert.deepEqual([await published(account), await rowsOf(account)], [[{}], [{ scope: "onceward:refused" }]]);
  await pool.query("DELETE FROM onceward_receipts WHERE account = $1", [account]);
});

test("events go from the table of the transaction's schema, and fail no serializable transaction", async (context) => {
  const [onceward, account] = [clientOf(context, NODES, { database: pool }), name()];
  await pool.query('CREATE SCHEMA "A tenant"; CREATE TABLE "A tenant".onceward_receipts (LIKE onceward_receipts INCLUDING ALL)');
  const write = () => inTransaction((transaction) => onceward.publish(account, "paid", {}, { transaction }), 'BEGIN ISOLATION LEVEL SERIALIZABLE; SET LOCAL search_path = "A tenant"');
  await Promise.all(Array.from({ length: 200 }, write));
  await until(async () => (await published(account)).length === 200);
});

test("one handler serves callers with and without a key, and publishes to any account", async (context) => {
  context.mock.method(console, "warn", () => {});
  const [buyer, seller] = [name(), name()];
  const serve = async (onceward, options) => {
    const app = express().post("/", idempotency(onceward, { account: () => buyer, required: false, ...options }), async (request, response) => {
      const attempt = attemptOf(request);
      await attempt.transaction.query("INSERT INTO payments (ref) VALUES ($1)", [buyer]);
      await onceward.publish(seller, "sold", request.query, { transaction: attempt.transaction });
      attempt.publish("sold.again", request.query, { account: seller });
      attempt.publish("bought", request.query);
      response.status(Number(request.query.status ?? 201)).end();
    });
    const server = app.listen(0, "127.0.0.1");
    context.after(() => server.close());
    await once(server, "listening");
    return async (query, headers) => (await fetch(`http://127.0.0.1:${server.address().port}/?${query}`, { method: "POST", headers })).status;
  };
  const [pay, payInOutage] = [await serve(clientOf(context, NODES), { database: pool }), await serve(writeOnly(context), { database: pool })];
  const keyed = { "idempotency-key": "k" };
  assert.deepEqual([await payInOutage("n=1"), await pay("n=2"), await pay("status=500"), await pay("n=3", keyed), await pay("n=3", keyed)], [201, 201, 500, 201, 201]);
  const numbers = async (account) => (await sent(account)).map(({ n }) => n).join("");
  assert.deepEqual([await numbers(buyer), await numbers(seller), (await pool.query("SELECT FROM payments WHERE ref = $1", [buyer])).rowCount], ["123", "112233", 3]);
});
