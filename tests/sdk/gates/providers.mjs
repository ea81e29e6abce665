// The official SDK of each provider signs what a gate receives, and verifies what the gate hands on. No provider is
// called.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash, createHmac, randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { join } from "node:path";
import { pathToFileURL } from "node:url";

import { check, gates, require, upstream } from "./setup.mjs";

// `require` can't find a package that is only an ES module.
const octokit = await import(pathToFileURL(join(process.argv[2], "node_modules/@octokit/webhooks-methods/dist-node/index.js")));
const { Paddle } = require("@paddle/paddle-node-sdk");
require("@shopify/shopify-api/adapters/web-api");
const { ApiVersion, LogSeverity, shopifyApi } = require("@shopify/shopify-api");
const { getHmac } = require("@shopify/shopify-api/test-helpers");
const { Webhook: StandardWebhook } = require("standardwebhooks");
const Stripe = require("stripe");
const { Webhook: SvixWebhook } = require("svix");
const twilio = require("twilio");

const SECRET = `whsec_${btoa("the secret of a provider")}`;
const OTHER = `whsec_${btoa("another secret, long too")}`;
const PUBLIC_URL = "https://shop.example.com";
/** Signatures are made this long ago. The gate accepts them, and the SDKs are told to refuse what is that old. */
const AGE_S = 200;
const TOLERANCE_S = 100;
const nowS = () => Math.floor(Date.now() / 1_000);
const isFresh = (timestamp) => nowS() - Number(timestamp) < TOLERANCE_S;
const json = (fields) => JSON.stringify({ ...fields, note: "é" }, null, 1);

/** Only the SDK for Python can sign as Slack does. */
function slack(secret, call, ...values) {
  const code = `import sys; from slack_sdk.signature import SignatureVerifier; s, *a = sys.argv[1:]; print(SignatureVerifier(s).${call})`;
  return execFileSync(process.env.ONCEWARD_SDK_PYTHON, ["-c", code, secret, ...values], { encoding: "utf8" }).trim();
}

function slackHeaders(secret, body) {
  const timestamp = String(nowS() - AGE_S);
  const signature = slack(secret, "generate_signature(timestamp=a[0], body=a[1])", timestamp, body);
  return { "x-slack-request-timestamp": timestamp, "x-slack-signature": signature };
}

const standard = (Webhook, prefix, more) => ({
  type: "invoice.paid",
  body: () => json({ type: "invoice.paid" }),
  sign(secret, body, id) {
    const at = nowS() - AGE_S;
    const signature = new Webhook(secret).sign(id, new Date(at * 1_000), body);
    return { [`${prefix}-id`]: id, [`${prefix}-timestamp`]: String(at), [`${prefix}-signature`]: signature };
  },
  verify: (secret, { body, headers }) => new Webhook(secret).verify(body, headers) && isFresh(headers[`${prefix}-timestamp`]),
  ...more,
});

const hub = {
  sign: async (secret, body) => ({ "x-hub-signature-256": await octokit.sign(secret, body) }),
  verify: (secret, { body, headers }) => octokit.verify(secret, body, headers["x-hub-signature-256"]),
};

const shopify = (prefix) => ({
  provider: "shopify",
  type: "orders.create",
  body: () => json({ id: 1 }),
  sign(secret, body, id) {
    const headers = { "hmac-sha256": getHmac(body, secret), topic: "orders/create", "webhook-id": id, "event-id": "shared" };
    const all = Object.entries({ ...headers, "shop-domain": "a.myshopify.com", "api-version": "2026-01" });
    return Object.fromEntries(all.map(([name, value]) => [prefix + name, value]));
  },
  async verify(apiSecretKey, { body, headers }) {
    const [apiVersion, logger] = [Object.values(ApiVersion).at(-2), { level: LogSeverity.Error }];
    const api = shopifyApi({ apiKey: "key", apiSecretKey, hostName: "shop.example.com", apiVersion, isEmbeddedApp: false, logger });
    return (await api.webhooks.validate({ rawBody: body, rawRequest: new Request(PUBLIC_URL, { method: "POST", headers }) })).valid;
  },
});

const formOf = (body) => Object.fromEntries([...new URLSearchParams(body).keys()].map((name) => [name, valuesOf(body, name)]));
function valuesOf(body, name) {
  const values = new URLSearchParams(body).getAll(name);
  return values.length > 1 ? values : values[0];
}

const CASES = {
  stripe: {
    type: "invoice.paid",
    body: (id) => json({ id, type: "invoice.paid" }),
    sign: (secret, payload) => ({ "stripe-signature": Stripe.webhooks.generateTestHeaderString({ payload, secret, timestamp: nowS() - AGE_S }) }),
    verify: (secret, { body, headers }) => Stripe.webhooks.constructEvent(body, headers["stripe-signature"], secret, TOLERANCE_S),
  },
  github: {
    type: "pull_request.opened",
    body: () => json({ action: "opened" }),
    sign: async (secret, body, id) => ({ ...(await hub.sign(secret, body)), "x-github-delivery": id, "x-github-event": "pull_request" }),
    verify: hub.verify,
  },
  "shopify's webhooks": shopify("x-shopify-"),
  "shopify's events": shopify("shopify-"),
  slack: {
    type: "app_mention",
    body: (id) => json({ type: "event_callback", event_id: id, event: { type: "app_mention" } }),
    sign: slackHeaders,
    verify(secret, { body, headers: { "x-slack-request-timestamp": at, "x-slack-signature": signature } }) {
      return slack(secret, "is_valid(*a)", body, at, signature) === "True" && isFresh(at);
    },
  },
  // Paddle's SDKs can't sign. This one verifies both ways: it would refuse the signature if the test made it wrong.
  paddle: {
    type: "customer.created",
    body: (id) => json({ event_id: id, notification_id: randomUUID(), event_type: "customer.created" }),
    async sign(secret, body) {
      const at = (ts) => ({ "paddle-signature": `ts=${ts};h1=${createHmac("sha256", secret).update(`${ts}:${body}`).digest("hex")}` });
      assert.ok(await this.verify(secret, { body, headers: at(nowS() + TOLERANCE_S) }));
      return at(nowS() - AGE_S);
    },
    verify: (secret, { body, headers }) => new Paddle("key").webhooks.isSignatureValid(body, secret, headers["paddle-signature"]),
  },
  "twilio's forms": {
    provider: "twilio",
    more: { public_url: `${PUBLIC_URL}/hooks/` },
    type: "event",
    body: () => "To=%2B1&Body=hi+%C3%A9%26&Media=b&Media=a&Empty=",
    sign: (secret, body, id, path) => ({
      "x-twilio-signature": twilio.getExpectedTwilioSignature(secret, PUBLIC_URL + path, formOf(body)),
      "i-twilio-idempotency-token": id,
    }),
    verify: (secret, { body, headers, url }) => twilio.validateRequest(secret, headers["x-twilio-signature"], PUBLIC_URL + url, formOf(body)),
  },
  "twilio's JSON": {
    provider: "twilio",
    more: { public_url: PUBLIC_URL },
    type: "event",
    hasNoId: true,
    body: (id) => json({ id }),
    query: (body) => `&bodySHA256=${createHash("sha256").update(body).digest("hex")}`,
    sign: (secret, _body, _id, path) => ({ "x-twilio-signature": twilio.getExpectedTwilioSignature(secret, PUBLIC_URL + path, {}) }),
    verify: (secret, { body, headers, url }) => twilio.validateRequestWithBody(secret, headers["x-twilio-signature"], PUBLIC_URL + url, body),
  },
  // Meta signs as GitHub does, and has no SDK that is kept up.
  meta: { ...hub, more: { verify_token: "token" }, type: "page", hasNoId: true, body: (id) => json({ object: "page", entry: [{ id: "1", id2: id }] }) },
  "standard-webhooks": standard(StandardWebhook, "webhook"),
  svix: standard(SvixWebhook, "svix"),
  gitlab: standard(StandardWebhook, "webhook", { type: "Push_Hook", headers: { "x-gitlab-event": "Push Hook" } }),
  "a scheme of one's own": {
    more: { provider: undefined, scheme: { signature_header: "X-Sig", hash: "sha512", encoding: "base64", event_id: "{body.n.0}" } },
    type: "event",
    body: (id) => json({ n: [id] }),
    sign: (secret, body) => ({ "x-sig": createHmac("sha512", secret).update(body).digest("base64") }),
    verify(secret, { body, headers }) {
      return this.sign(secret, body)["x-sig"] === headers["x-sig"];
    },
  },
};

let inboxes = 0;
const routeOf = (provider, more) => ({ path: "/hooks", receive: { provider, secrets: [OTHER, SECRET], inbox: `inbox-${++inboxes}`, ...more } });
const read = async (path) => (await fetch(process.argv[3] + path)).json();

for (const [name, its] of Object.entries(CASES)) {
  check(`${name}: the app accepts an event with either secret of a rotation, and the gate refuses another one`, async (t) => {
    const [app, route] = [new EventEmitter(), routeOf(its.provider ?? name, its.more)];
    let appSecret;
    await upstream(t, { routes: [route] }, async ({ body, headers, url }, response) => {
      const verifying = async () => its.verify(appSecret, { body: body.toString(), headers, url });
      const isValid = await verifying().catch(() => false);
      response.writeHead(isValid ? 200 : 400).end();
      if (isValid) app.emit("accepted", body.toString());
    });
    const send = async (gate, secret, id, body) => {
      const path = `/hooks?a=b%20c${its.query?.(body) ?? ""}`;
      const headers = { ...its.headers, ...(await its.sign(secret, body, id, path)) };
      const answer = await fetch(gates[gate] + path, { method: "POST", headers, body });
      return [answer.status, answer.headers.get("onceward-duplicate")];
    };
    const ids = [randomUUID(), randomUUID()];
    for (const [id, secret] of [[ids[0], SECRET], [ids[1], OTHER]]) {
      appSecret = secret;
      const [body, accepted] = [its.body(id), once(app, "accepted")];
      assert.deepEqual(await send(0, `whsec_${btoa("a guess")}`, id, body), [401, null]);
      assert.deepEqual(await send(1, SECRET, id, body), [200, "false"]);
      assert.deepEqual(await send(2, OTHER, id, its.body(id)), [200, "true"]);
      assert.deepEqual(await accepted, [body]);
    }
    const inbox = (await read("/v1/gates/api/inboxes")).inboxes.find(({ name }) => name === route.receive.inbox);
    const { data } = await read(`/api/v1/app/${inbox.app_id}/msg`);
    assert.deepEqual(data.map(({ eventType }) => eventType), [its.type, its.type]);
    if (!its.hasNoId) assert.deepEqual(data.map(({ eventId }) => eventId).reverse(), ids);
  });
}

check("the gate answers the handshakes of Slack and Meta, and stores nothing", async (t) => {
  const routes = [routeOf("slack"), { ...routeOf("meta", { verify_token: "my token" }), path: "/meta" }];
  await upstream(t, { routes }, (_, response) => response.end());
  const body = json({ type: "url_verification", challenge: "<b>3eZ" });
  const meta = (token) => fetch(`${gates[0]}/meta?hub.mode=subscribe&hub.verify_token=${token}&hub.challenge=%3Cb%3E3eZ`);
  const slack = (secret) => fetch(`${gates[0]}/hooks`, { method: "POST", headers: slackHeaders(secret, body), body });
  for (const answer of [await slack(SECRET), await meta("my+token")]) {
    assert.deepEqual([answer.status, answer.headers.get("content-type"), await answer.text()], [200, "text/plain; charset=utf-8", "<b>3eZ"]);
  }
  assert.deepEqual([(await slack("a guess")).status, (await meta("a+guess")).status], [401, 401]);
  const stored = (await read("/v1/gates/api/inboxes")).inboxes.filter(({ path }) => path !== null).map(({ stored }) => stored);
  assert.deepEqual(stored, [0, 0]);
});
