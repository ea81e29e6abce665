// A fake cluster that confirms no result while it is down, and requests that leave one of each kind.

import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { Onceward } from "onceward-client";
import { attemptOf, idempotency, rateLimit } from "onceward-client/fetch";
import { FakeCluster } from "onceward-client/testing";

export async function outage() {
  const fake = new FakeCluster();
  const cluster = { isDown: true, tries: 0, mostInFlight: 0, messages: fake.messages, books: new Onceward("http://fake", { fetch: fake.fetch }) };
  for (const policy of ["calls", "tokens"]) await cluster.books.putPolicy(policy, { algorithm: "calendar", rate: "1000/month" });
  let inFlight = 0;
  async function send(url, init) {
    if (!/(complete|abandon|settle|refund)["?]/.test(`${url}?${init.body}`)) return await fake.fetch(url, init);
    if (cluster.isDown) return (cluster.tries++, new Response(null, { status: 502, headers: { "retry-after": "3600" } }));
    cluster.mostInFlight = Math.max(cluster.mostInFlight, ++inFlight);
    await setImmediate();
    inFlight--;
    return await fake.fetch(url, init);
  }
  return Object.assign(cluster, { client: (deadlineMs) => new Onceward("http://fake", { fetch: send, deadlineMs }) });
}

export async function leaveResults(client) {
  const handle = (request) => (attemptOf(request)?.publish("order.paid", {}), new Response(null, { status: attemptOf(request) ? 201 : 500 }));
  const handler = rateLimit(client, "calls", { key: () => "ann", timeoutMs: 30_000 })(idempotency(client, { account: () => "ann" })(handle));
  const post = async (headers) => (await handler(new Request("http://app", { method: "POST", headers }))).status;
  assert.deepEqual([await post({ "idempotency-key": "paid" }), await post({})], [504, 500]);
  await assert.rejects(client.once("ann", "freed", assert.fail, { notDone: () => true }), assert.AssertionError);
  await client.reserve([{ policy: "tokens", key: "ann", cost: 100 }], ({ cost }) => cost.set(7));
}
