// A result that no node has confirmed is retried for as long as the process lives, and is logged when the client ends.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { logged, waitUntil } from "./kit.mjs";
import { leaveResults, outage } from "./outage.mjs";

const UNSTORED = [
  'the response of the idempotency key "paid" of the account "ann", with the status 201 and the events ["order.paid"]',
  'the release of the idempotency key "freed" of the account "ann"',
  'the settlement of 7 for the key "ann" under the policy "tokens"',
  'the refund of 1 for the key "ann" under the policy "calls"',
];
const counts = (lines) => UNSTORED.map((what) => lines.filter((line) => line.includes(`not stored: ${what}: `)).length);

/** Runs a script in which each timer of a minute takes 100 ms. Returns the lines of its log. */
async function logOf(code) {
  const start = `import timers from "node:timers";
    const { setTimeout } = timers;
    timers.setTimeout = (run, ms) => setTimeout(run, ms === 60_000 ? 100 : ms);
    const { leaveResults, outage } = await import("./outage.mjs");`;
  return (await promisify(execFile)(process.execPath, ["--input-type=module", "-e", start + code], { timeout: 100_000 })).stderr.split("\n");
}

test("results are stored after an outage of any length", async (t) => {
  const [lines, cluster] = [logged(t), await outage()];
  const [client, now] = [cluster.client(60_000), performance.now.bind(performance)];
  // Each try outlasts any deadline.
  const clock = t.mock.method(performance, "now", () => now() + cluster.tries * 100_000);
  await leaveResults(client);
  const { tries } = cluster;
  for (let polls = 0; cluster.tries < tries + 8; polls++) await sleep(20, assert.ok(polls < 1_500, "the retries have ended"));
  clock.mock.restore();
  cluster.isDown = false;
  await client.close();
  assert.deepEqual([cluster.messages.get("ann").length, await cluster.books.once("ann", "freed", () => "again")], [1, "again"]);
  // The call that got 504 has done its work, and its retry is free.
  assert.deepEqual([(await cluster.books.usage("calls", "ann")).used, (await cluster.books.usage("tokens", "ann")).used, counts(lines)], [1, 7, [0, 0, 0, 0]]);
});

test("close logs each result once, and ends the retries", async () => {
  const code = `const cluster = await outage(), client = cluster.client(100);
    await leaveResults(client);
    await client.close();
    console.error("closed");
    const { tries } = cluster;
    process.on("exit", () => console.error("later tries:", cluster.tries - tries));`;
  const lines = await logOf(code);
  assert.deepEqual([counts(lines.slice(0, lines.indexOf("closed"))), counts(lines), lines.at(-2)], [[1, 1, 1, 1], [1, 1, 1, 1], "later tries: 0"]);
});

test("a script that never closes ends, and logs its results", async () => {
  for (const end of ["", "process.exit()"]) assert.deepEqual(counts(await logOf(`await leaveResults((await outage()).client(100)); ${end}`)), [1, 1, 1, 1]);
});

test("the calls in flight and the waiting results are bounded", async (t) => {
  const [lines, cluster] = [logged(t), await outage()];
  const client = cluster.client(60_000);
  await Promise.all(Array.from({ length: 10_100 }, (_, key) => client.reserve([{ policy: "tokens", key: `${key}` }], () => {}, { leaseMs: 3_600_000 })));
  await waitUntil(() => lines.length >= 84);
  assert.ok(lines.length <= 100 && lines.every((line) => line.includes("too many results wait")), lines[0]);
  [cluster.isDown, cluster.mostInFlight] = [false, 0];
  await client.close();
  assert.ok(cluster.mostInFlight <= 16 && lines.length <= 100, `${cluster.mostInFlight} calls, ${lines.length} lines`);
});
