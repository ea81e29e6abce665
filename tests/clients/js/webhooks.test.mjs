// A Standard Webhook is verified, and handled once for its id.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Onceward, Unverified } from "onceward-client";
import { Webhook } from "standardwebhooks";

const onceward = new Onceward(process.env.ONCEWARD_NODES.split(" "), { deadlineMs: 30_000 });
const [secret, other, body] = [`whsec_${"a".repeat(32)}`, `whsec_${"b".repeat(32)}`, '{"order": "é"}'];
const never = () => assert.fail("the handler ran");

function signed({ by = secret, ageS = 0, prefix = "Webhook", id = "msg_1" } = {}) {
  const at = Math.floor(Date.now() / 1_000) - ageS;
  const signature = `v1,? v1a,AAAA ${new Webhook(by).sign(id, new Date(at * 1_000), body)}`;
  return { [`${prefix}-Id`]: id, [`${prefix}-Timestamp`]: String(at), [`${prefix}-Signature`]: signature };
}

test("what is not verified uses up no id", async () => {
  const [sender, events] = [randomUUID(), []];
  for (const headers of [signed({ by: other }), signed({ ageS: 400 }), signed({ ageS: -400 }), {}, { ...signed(), "webhook-challenge": "a" }]) {
    await assert.rejects(onceward.handleWebhook(sender, { secret, headers, body }, never), Unverified);
  }
  await assert.rejects(onceward.handleWebhook(sender, { secret, headers: signed(), body: {} }, never), /raw bytes/);
  await assert.rejects(onceward.handleWebhook(sender, { secret: undefined, headers: signed(), body }, never), /base64/);
  const webhook = { secret: [other, `${secret}\n`], headers: new Headers(signed({ prefix: "svix" })), body: Buffer.from(body) };
  assert.ok(await onceward.handleWebhook(sender, webhook, (event) => events.push(event)));
  assert.deepEqual(events, [{ order: "é" }]);
});

test("copies run the handler once, and a failure lets the retry run it", async () => {
  const [sender, webhook] = [randomUUID(), { secret, headers: signed(), body }];
  await assert.rejects(onceward.handleWebhook(sender, webhook, never), /the handler ran/);
  const ran = await Promise.all(Array.from({ length: 8 }, () => onceward.handleWebhook(sender, webhook, async () => 1n)));
  assert.equal(ran.filter(Boolean).length, 1);
  assert.ok(await onceward.handleWebhook(randomUUID(), webhook, () => {}));
});

test("a retry takes over from a handler that is cut off", async () => {
  const [sender, webhook] = [randomUUID(), { secret, headers: signed(), body }];
  const hang = async () => assert.ok(await sleep(1_500).then(() => onceward.handleWebhook(sender, webhook, () => {})));
  const withoutRenewals = async (url, init) => (url.endsWith("extend") ? new Response(null, { status: 400 }) : await fetch(url, init));
  const cutOff = new Onceward(process.env.ONCEWARD_NODES.split(" "), { deadlineMs: 30_000, fetch: withoutRenewals });
  await assert.rejects(cutOff.handleWebhook(sender, { ...webhook, leaseMs: 1_000 }, hang), { code: "fenced" });
});

test("the README handles a webhook once", async () => {
  const readme = readFileSync("node_modules/onceward-client/README.md", "utf8");
  const code = readme.split("## Handle a webhook once")[1].split("```js")[1].split("```")[0];
  const [run, events] = [new (async () => {}).constructor("onceward", "secret", "request", "fulfil", code), []];
  const request = { headers: signed({ id: randomUUID() }), body };
  for (const _ of [1, 2]) await run(onceward, secret, request, (event) => events.push([_, event]));
  assert.equal(events.length, 1);
});
