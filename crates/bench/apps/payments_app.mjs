// The same payment with a receipt and with a plain table of keys. `src/scenarios/receipts.rs` starts it.

import { createRequire } from "node:module";

import { attemptOf, idempotency } from "../../../clients/js/express.js";
import { Onceward, RECEIPTS_MIGRATION } from "../../../clients/js/index.js";

const [port, packages, address, ...nodes] = process.argv.slice(2);
const require = createRequire(`${packages}/`);
const database = new (require("pg").Pool)({ connectionString: `postgres://postgres@${address}/postgres` });
await database.query(`${RECEIPTS_MIGRATION};
  CREATE TABLE paid (id bigserial PRIMARY KEY, amount integer);
  CREATE TABLE used_keys (account text, key text, fingerprint text, response text, PRIMARY KEY (account, key))`);

/** @param {import("../../../clients/js/index.js").Transaction} transaction */
const pay = async (transaction) => (await transaction.query("INSERT INTO paid (amount) VALUES ($1) RETURNING id", [42])).rows[0];

const app = require("express")();
app.get("/", (_request, response) => response.end());

const onceward = new Onceward(nodes);
app.post("/key", idempotency(onceward, { account: () => "ann" }), (_request, response) => response.json({ id: "1" }));

app.post(["/receipt", "/event"], idempotency(onceward, { account: () => "ann", database }), async (request, response) => {
  const attempt = attemptOf(request);
  const payment = await pay(attempt.transaction);
  if (request.url === "/event") attempt.publish("payment.created", payment);
  response.json(payment);
});

app.post("/table", async (request, response) => {
  const [client, names] = [await database.connect(), ["ann", request.get("idempotency-key")]];
  await client.query("BEGIN");
  const { rowCount } = await client.query("INSERT INTO used_keys VALUES ($1, $2, $3) ON CONFLICT DO NOTHING", [...names, request.url]);
  if (rowCount === 0) throw new Error("the benchmark sends each key once");
  const payment = await pay(client);
  await client.query("UPDATE used_keys SET response = $3 WHERE account = $1 AND key = $2", [...names, JSON.stringify(payment)]);
  await client.query("COMMIT");
  client.release();
  response.json(payment);
});

app.listen(Number(port), "127.0.0.1");
