// A payment that is limited, keyed, written to PostgreSQL and announced by a webhook, in each way that
// `src/scenarios/payments.rs` compares. That file starts it.

import { createHash } from "node:crypto";
import { createRequire } from "node:module";

import { attemptOf, idempotency, rateLimit } from "../../../clients/js/express.js";
import { Onceward, RECEIPTS_MIGRATION } from "../../../clients/js/index.js";

const [port, packages, postgres, redisAddress, ...nodes] = process.argv.slice(2);
const require = createRequire(`${packages}/`);
const pool = new (require("pg").Pool)({ connectionString: `postgres://postgres@${postgres}/postgres` });
await pool.query(`${RECEIPTS_MIGRATION};
  CREATE TABLE paid (id bigserial PRIMARY KEY, account text, amount integer);
  CREATE TABLE used_keys (account text, key text, fingerprint text, response text, expires_at timestamptz DEFAULT now() + '1 day', PRIMARY KEY (account, key));
  CREATE INDEX ON used_keys (expires_at);
  CREATE TABLE outbox (id bigserial PRIMARY KEY, account text, event_type text, payload text);
  CREATE TABLE attempts (event bigint, at timestamptz DEFAULT now(), status integer, PRIMARY KEY (event, at))`);

const TYPE = "payment.created";
/** @type {(request: import("express").Request) => string} */
const userOf = (request) => String(request.get("x-user"));
/** @type {(database: import("pg").ClientBase, request: import("express").Request) => Promise<object>} */
const pay = async (database, request) => (await database.query("INSERT INTO paid (account, amount) VALUES ($1, $2) RETURNING id, amount", [userOf(request), request.body.amount])).rows[0];

/** @type {(work: (client: import("pg").ClientBase) => Promise<object>) => Promise<object>} */
async function inTransaction(work) {
  const client = await pool.connect();
  await client.query("BEGIN");
  const result = await work(client);
  await client.query("COMMIT");
  client.release();
  return result;
}

const express = require("express");
const app = express().use(express.json());
app.get("/", async (_request, response) => response.json(Number((await pool.query("SELECT coalesce(max(id), 0) AS id FROM paid")).rows[0].id)));

const redis = new (require("ioredis").Redis)(`redis://${redisAddress}`);
const store = new (require("rate-limit-redis").RedisStore)({ sendCommand: (/** @type {string[]} */ ...command) => redis.call(...command) });
const usualLimit = require("express-rate-limit").rateLimit({ limit: 1_000_000, windowMs: 60_000, keyGenerator: userOf, standardHeaders: true, legacyHeaders: false, store });

app.post(["/usual", "/usual-unkeyed"], usualLimit, async (request, response) => {
  const [names, isKeyed] = [[userOf(request), request.get("idempotency-key")], request.url === "/usual"];
  response.json(await inTransaction(async (client) => {
    if (isKeyed) {
      const fingerprint = createHash("sha256").update(request.method + request.url + JSON.stringify(request.body)).digest("hex");
      const { rowCount } = await client.query("INSERT INTO used_keys VALUES ($1, $2, $3) ON CONFLICT DO NOTHING", [...names, fingerprint]);
      if (rowCount === 0) throw new Error("the benchmark sends each key once");
    }
    const payment = await pay(client, request);
    const body = JSON.stringify(payment);
    const stored = JSON.stringify({ status: 200, headers: { "content-type": "application/json" }, body });
    if (isKeyed) await client.query("UPDATE used_keys SET response = $3 WHERE account = $1 AND key = $2", [...names, stored]);
    await client.query("INSERT INTO outbox (account, event_type, payload) VALUES ($1, $2, $3)", [userOf(request), TYPE, body]);
    return payment;
  }));
});

const onceward = new Onceward(nodes, { database: pool });
const limit = rateLimit(onceward, "1000000/minute", { key: userOf });

app.post("/gate", async (request, response) => response.set("onceward-event", TYPE).json(await pay(pool, request)));

for (const [path, database] of [["/middleware", undefined], ["/receipt", pool]]) {
  app.post(path, limit, idempotency(onceward, { account: userOf, database }), async (request, response) => {
    const attempt = attemptOf(request);
    const payment = await pay(attempt.transaction ?? pool, request);
    attempt.publish(TYPE, payment);
    response.json(payment);
  });
}

app.post("/outbox", limit, async (request, response) => {
  response.json(await inTransaction(async (transaction) => {
    const payment = await pay(transaction, request);
    await onceward.publish(userOf(request), TYPE, payment, { transaction });
    return payment;
  }));
});

app.listen(Number(port), "127.0.0.1");
