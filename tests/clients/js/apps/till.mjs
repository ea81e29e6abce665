// The application of ../../receipts/apps/till.py in Express. With the argument `migrate`, it only makes the table.

import express from "express";
import { Onceward, RECEIPTS_MIGRATION } from "onceward-client";
import { attemptOf, idempotency } from "onceward-client/express";
import { newPool } from "./manual.mjs";

const [database, usual] = [newPool(), newPool()];
const onceward = new Onceward(process.env.ONCEWARD_NODES.split(" "), { database: usual });
const KEYED = { account: (request) => request.get("x-user"), leaseMs: 2_000, waitMs: 500, database };

async function pay(request, response) {
  const [attempt, then] = [attemptOf(request), request.get("x-then")];
  const { rows: [payment] } = await attempt.transaction.query("INSERT INTO payments (ref) VALUES ($1) RETURNING id, ref", [request.query.ref]);
  if (request.get("x-sql")) await attempt.transaction.query(request.get("x-sql"));
  attempt.publish(request.get("x-event") ?? "payment.created", payment);
  if (then === "break off") response.write("{");
  if (["raise", "refuse", "break off"].includes(then)) throw Object.assign(new Error("the handler fails"), { status: then === "refuse" ? 404 : 500 });
  if (then === "commit") await attempt.transaction.query("COMMIT");
  if (then === "read") await usual.query("SELECT 1");
  if (then === "keep") attempt.keep();
  if (then === "die") process.kill(process.pid, "SIGKILL");
  response.status(Number(request.get("x-status") ?? 201)).json(payment);
}

async function write({ query, headers }) {
  const transaction = await usual.connect();
  try {
    await transaction.query("BEGIN");
    const { rows: [payment] } = await transaction.query("INSERT INTO payments (ref) VALUES ($1) RETURNING id, ref", [query.ref]);
    await onceward.publish(headers["x-user"], "payment.created", payment, { transaction });
    await transaction.query(query.fail ? "ROLLBACK" : "COMMIT");
  } finally {
    transaction.release();
  }
}

const app = express();
app.post("/plain", async (request, response) => {
  if (request.query.job) setImmediate(() => write(request).catch(console.error));
  else await write(request);
  response.sendStatus(request.query.job ? 202 : request.query.fail ? 500 : 201);
});
app.post("/pay", idempotency(onceward, KEYED), pay);
app.post("/brief", idempotency(onceward, { ...KEYED, ttlMs: 1_000 }), pay);
app.post("/sweep", async (_, response) => response.json(await onceward.sweep(database)));

if (process.argv[2] === "migrate") await database.query(RECEIPTS_MIGRATION).then(() => database.end());
else app.listen({ fd: Number(process.argv[2]) });
