// Slow work, work that crashes, and logins.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { createServer } from "node:http";
import { test } from "node:test";
import express from "express";
import { Onceward } from "onceward-client";
import * as forExpress from "onceward-client/express";
import * as forFetch from "onceward-client/fetch";
import pg from "pg";
import { Webhook } from "standardwebhooks";
import { listen, nodes, PATIENT, waitUntil } from "./kit.mjs";

const onceward = new Onceward(nodes, { deadlineMs: 60_000 });

async function renewed(account, key) {
  const end = async () => (await (await onceward.request("GET", `/v1/idempotency/${account}/${key}`)).json()).lease_expires_at;
  const first = await end();
  await waitUntil(async () => (await end()) > first);
}

test("once renews, takes over and forgets as it is told", async () => {
  const [account, options] = [randomUUID(), { leaseMs: 2_000, onLeaseExpiry: "takeover", ttlMs: 1_000 }];
  await assert.rejects(onceward.once(account, "k", assert.fail, options));
  await onceward.once(account, "k", () => renewed(account, "k"), options);
  await waitUntil(() => onceward.once(account, "k", () => true));
});

test("the handler of a webhook keeps its lease, until it hangs", async () => {
  const [sender, secret, now] = [randomUUID(), `whsec_${"a".repeat(32)}`, new Date()];
  const headers = { "webhook-id": "m", "webhook-timestamp": String(Math.floor(now / 1_000)), "webhook-signature": new Webhook(secret).sign("m", now, "{}") };
  assert.ok(await onceward.handleWebhook(sender, { secret, headers, body: "{}", leaseMs: 2_000 }, () => renewed(sender, "m")));

  const [other, webhook] = [randomUUID(), { secret, headers, body: "{}", leaseMs: 1_000, renewForMs: 500 }];
  await new Promise((begun) => onceward.handleWebhook(other, webhook, () => new Promise(() => begun())));
  assert.ok(await onceward.handleWebhook(other, { ...webhook, renewForMs: undefined }, () => {}));
});

test("an integer key or account stands for its digits", async () => {
  const id = Date.now();
  assert.deepEqual([await onceward.once(id, 7n, () => 1), await onceward.once(`${id}`, "7", () => 2)], [1, 1]);
  await onceward.reserve([{ policy: "tokens", key: id, cost: 5 }], () => {});
  assert.equal((await onceward.usage("tokens", `${id}`)).remaining, 4_995);
});

test("what can't hold a receipt or a reset is refused by name", async () => {
  const account = String;
  await assert.rejects(onceward.handleWebhook("billing", { database: new pg.Pool() }, assert.fail), /no option database/);
  assert.throws(() => forExpress.idempotency(onceward, { account, database: new pg.Client() }), /Pool of node-pg, not this Client/);
  assert.throws(() => forExpress.idempotency(onceward, { account, database: new pg.Pool(), onLeaseExpiry: "hold" }), /leave out onLeaseExpiry/);
  assert.throws(() => forFetch.idempotency(onceward, { account, database: new pg.Client() }), /not this Client/);
  assert.throws(() => forExpress.rateLimit(onceward, "5/hour", { resets: [302] }), /needs a key/);
});

test("a status of resets clears a user and never an address", async (t) => {
  const options = (user) => ({ ...PATIENT, key: () => user, resets: [204], scope: randomUUID() });
  const inExpress = async (user) => {
    const app = express().use(forExpress.rateLimit(onceward, "2/hour", options(user)), (request, response) => response.sendStatus(Number(request.url.slice(1))));
    const url = await listen(t, createServer(app));
    return (status) => fetch(`${url}/${status}`);
  };
  const handler = forFetch.rateLimit(onceward, "2/hour", options("ann"))((_, status) => new Response(null, { status }));
  const cleared = [200, 204, 200, 200, 429];
  const cases = [[await inExpress("ann"), cleared], [await inExpress(), [200, 204, 429, 429, 429]], [(status) => handler(new Request("http://app"), status), cleared]];
  for (const [send, expected] of cases) {
    for (const [at, status] of [200, 204, 200, 200, 204].entries()) assert.equal((await send(status)).status, expected[at]);
  }
});
