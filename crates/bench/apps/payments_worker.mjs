// The worker of the usual stack in `payments_app.mjs`. It takes 100 events at a time from the outbox, signs and sends them,
// and records their attempts.

import { createHmac, randomBytes } from "node:crypto";
import { request } from "node:http";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const [packages, postgres, receiver] = process.argv.slice(2);
const client = new (createRequire(`${packages}/`)("pg").Client)(`postgres://postgres@${postgres}/postgres`);
const secret = randomBytes(24);

/** @type {(event: { id: string, payload: string }) => Promise<number | undefined>} */
function deliver({ id, payload }) {
  const timestamp = Math.floor(Date.now() / 1_000);
  const signature = createHmac("sha256", secret).update(`${id}.${timestamp}.${payload}`).digest("base64");
  const headers = { "content-type": "application/json", "webhook-id": id, "webhook-timestamp": timestamp, "webhook-signature": `v1,${signature}` };
  return new Promise((resolve, reject) => {
    request(receiver, { method: "POST", headers }, (response) => response.resume().on("end", () => resolve(response.statusCode))).on("error", reject).end(payload);
  });
}

await client.connect();
while (true) {
  await client.query("BEGIN");
  const { rows } = await client.query("SELECT id, payload FROM outbox ORDER BY id LIMIT 100 FOR UPDATE SKIP LOCKED");
  if (rows.length > 0) {
    const [ids, statuses] = [rows.map((/** @type {{ id: string }} */ { id }) => id), await Promise.all(rows.map(deliver))];
    await client.query("INSERT INTO attempts (event, status) SELECT * FROM unnest($1::bigint[], $2::integer[])", [ids, statuses]);
    await client.query("DELETE FROM outbox WHERE id = ANY($1)", [ids]);
  }
  await client.query("COMMIT");
  if (rows.length < 100) await sleep(50);
}
