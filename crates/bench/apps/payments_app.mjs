// The same payment with a receipt and with tables of its own. `src/scenarios/receipts.rs` starts it.

import { createHash } from "node:crypto";
import { createRequire } from "node:module";
import { buffer } from "node:stream/consumers";

import { attemptOf, idempotency } from "../../../clients/js/express.js";
import { Onceward, RECEIPTS_MIGRATION } from "../../../clients/js/index.js";

const [port, packages, address, ...nodes] = process.argv.slice(2);
const require = createRequire(`${packages}/`);
const database = new (require("pg").Pool)({ connectionString: `postgres://postgres@${address}/postgres` });
await database.query(`${RECEIPTS_MIGRATION};
  CREATE TABLE paid (id bigserial PRIMARY KEY, amount integer);
  CREATE TABLE used_keys (account text, key text, fingerprint text, response text, expires_at timestamptz DEFAULT now() + '1 day', PRIMARY KEY (account, key));
  CREATE INDEX ON used_keys (expires_at);
  CREATE TABLE outbox (id bigserial PRIMARY KEY, account text, event_type text, payload text)`);

/** @param {import("../../../clients/js/index.js").Transaction} transaction */
const pay = async (transaction) => (await transaction.query("INSERT INTO paid (amount) VALUES ($1) RETURNING id", [42])).rows[0];

const app = require("express")();
app.get("/", (_request, response) => response.end());

const onceward = new Onceward(nodes);
app.post(["/receipt", "/event"], idempotency(onceward, { account: () => "ann", database }), async (request, response) => {
  const attempt = attemptOf(request);
  const payment = await pay(attempt.transaction);
  if (request.url === "/event") attempt.publish("payment.created", payment);
  response.json(payment);
});

// A plain table only notes the key and the response. The other one also has what a receipt with an event replaces.
app.post(["/table", "/outbox"], async (request, response) => {
  const [client, names, hasOutbox] = [await database.connect(), ["ann", request.get("idempotency-key")], request.url === "/outbox"];
  const fingerprint = hasOutbox ? createHash("sha256").update(request.method + request.url).update(await buffer(request)).digest("hex") : request.url;
  await client.query("BEGIN");
  const { rowCount } = await client.query("INSERT INTO used_keys VALUES ($1, $2, $3) ON CONFLICT DO NOTHING", [...names, fingerprint]);
  if (rowCount === 0) throw new Error("the benchmark sends each key once");
  const payment = await pay(client);
  const body = JSON.stringify(payment);
  const stored = hasOutbox ? JSON.stringify({ status: 200, headers: { "content-type": "application/json" }, body }) : body;
  await client.query("UPDATE used_keys SET response = $3 WHERE account = $1 AND key = $2", [...names, stored]);
  if (hasOutbox) await client.query("INSERT INTO outbox (account, event_type, payload) VALUES ($1, $2, $3)", ["ann", "payment.created", body]);
  await client.query("COMMIT");
  client.release();
  response.json(payment);
});

app.listen(Number(port), "127.0.0.1");
