// The official SDK of each provider signs what a gate receives, and verifies what the gate hands on. No provider is
// called.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash, createHmac, randomUUID } from "node:crypto";
import { EventEmitter, on } from "node:events";
import { createServer } from "node:http";
import { join } from "node:path";
import { pathToFileURL } from "node:url";

import { check, gates, listen, put, require, upstream } from "./setup.mjs";

// `require` can't find a package that is only an ES module.
const octokit = await import(pathToFileURL(join(process.argv[2], "node_modules/@octokit/webhooks-methods/dist-node/index.js")));
const { Signature } = require("@hubspot/api-client");
const { Paddle } = require("@paddle/paddle-node-sdk");
require("@shopify/shopify-api/adapters/web-api");
const { ApiVersion, LogSeverity, shopifyApi } = require("@shopify/shopify-api");
const { getHmac } = require("@shopify/shopify-api/test-helpers");
const bolt = require("@slack/bolt");
const { Bot, webhookCallback } = require("grammy");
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
  verify(secret, { body, headers }) {
    // It throws if the signature is wrong.
    new Webhook(secret).verify(body, headers);
    return isFresh(headers[`${prefix}-timestamp`]);
  },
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
    body: (id) => json({ id, type: "invoice.paid", api_version: "old" }),
    others: [{ fields: { api_version: "new" } }],
    sign: (secret, payload) => ({ "stripe-signature": Stripe.webhooks.generateTestHeaderString({ payload, secret, timestamp: nowS() - AGE_S }) }),
    verify: (secret, { body, headers }) => Stripe.webhooks.constructEvent(body, headers["stripe-signature"], secret, TOLERANCE_S),
  },
  github: {
    type: "pull_request.opened",
    body: () => json({ action: "opened" }),
    sign: async (secret, body, id) => ({ ...(await hub.sign(secret, body)), "x-github-delivery": id, "x-github-event": "pull_request" }),
    verify: hub.verify,
    others: [{ headers: { "x-github-hook-id": "2" } }],
  },
  "shopify's webhooks": shopify("x-shopify-"),
  "shopify's events": shopify("shopify-"),
  slack: {
    type: "app_mention",
    body: (id) => json({ type: "event_callback", event_id: id, event: { type: "app_mention" } }),
    sign: slackHeaders,
    others: [{ fields: { api_app_id: "A2" } }],
    verify(secret, { body, headers: { "x-slack-request-timestamp": at, "x-slack-signature": signature } }) {
      return slack(secret, "is_valid(*a)", body, at, signature) === "True" && isFresh(at);
    },
  },
  // Paddle's SDKs can't sign. This one verifies both ways: it would refuse the signature if the test made it wrong.
  paddle: {
    type: "customer.created",
    body: (id) => json({ event_id: id, notification_id: `ntf_${id}`, event_type: "customer.created" }),
    replays: [{ fields: { notification_id: "ntf_2" } }],
    async sign(secret, body) {
      const at = (ts) => ({ "paddle-signature": `ts=${ts};h1=${createHmac("sha256", secret).update(`${ts}:${body}`).digest("hex")}` });
      assert.ok(await this.verify(secret, { body, headers: at(nowS() + TOLERANCE_S) }));
      return at(nowS() - AGE_S);
    },
    verify: (secret, { body, headers }) => new Paddle("key").webhooks.isSignatureValid(body, secret, headers["paddle-signature"]),
  },
  "twilio's forms": {
    countsQuery: true,
    provider: "twilio",
    more: { public_url: `${PUBLIC_URL}/hooks/{name}/` },
    answer: ["text/xml", new twilio.twiml.MessagingResponse().toString()],
    type: "event",
    body: () => "To=%2B1&Body=hi+%C3%A9%26&Media=b&Media=a&Empty=",
    sign: (secret, body, id, path) => ({
      "x-twilio-signature": twilio.getExpectedTwilioSignature(secret, PUBLIC_URL + path, formOf(body)),
      "i-twilio-idempotency-token": id,
    }),
    verify: (secret, { body, headers, url }) => twilio.validateRequest(secret, headers["x-twilio-signature"], PUBLIC_URL + url, formOf(body)),
  },
  "twilio's JSON": {
    countsQuery: true,
    provider: "twilio",
    more: { public_url: PUBLIC_URL },
    answer: ["text/xml", new twilio.twiml.VoiceResponse().toString()],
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
  hubspot: {
    countsQuery: true,
    more: { public_url: PUBLIC_URL },
    type: "event",
    hasNoId: true,
    body: (eventId, attemptNumber) => JSON.stringify([{ eventId, attemptNumber }, { attemptNumber, objectId: 1 }]),
    query: () => "&to=a%40b",
    // HubSpot's manual asks the app to decode such characters.
    signed: (clientSecret, requestBody, path, timestamp) => ({ clientSecret, requestBody, url: PUBLIC_URL + path.replace("%40", "@"), timestamp }),
    sign(secret, body, _id, path) {
      const at = Date.now() - AGE_S * 1_000;
      return { "x-hubspot-request-timestamp": String(at), "x-hubspot-signature-v3": Signature.getSignature("POST", "v3", this.signed(secret, body, path, at)) };
    },
    verify(secret, { body, url, headers: { "x-hubspot-request-timestamp": at, "x-hubspot-signature-v3": signature } }) {
      return Signature.isValid({ ...this.signed(secret, body, url, Number(at)), signature, signatureVersion: "v3" }) && isFresh(at / 1_000);
    },
  },
  // Zendesk, Postmark and GitLab have no SDK that verifies.
  zendesk: {
    type: "zen.event-type.ticket.created",
    body: () => json({ type: "zen:event-type:ticket.created" }),
    signature: (secret, at, body) => createHmac("sha256", secret).update(at + body).digest("base64"),
    sign(secret, body, id) {
      const at = new Date((nowS() - AGE_S) * 1_000).toISOString().replace(".000", "");
      const signature = this.signature(secret, at, body);
      return { "x-zendesk-webhook-invocation-id": id, "x-zendesk-webhook-signature-timestamp": at, "x-zendesk-webhook-signature": signature };
    },
    verify(secret, { body, headers: { "x-zendesk-webhook-signature-timestamp": at, "x-zendesk-webhook-signature": signature } }) {
      return signature === this.signature(secret, at, body) && isFresh(Date.parse(at) / 1_000);
    },
  },
  postmark: {
    countsQuery: true,
    type: "Bounce",
    hasNoId: true,
    user: "postmark:",
    body: (id) => json({ RecordType: "Bounce", MessageID: id }),
    sign: (secret) => ({ authorization: `Basic ${btoa(`postmark:${secret}`)}` }),
    verify: (secret, { headers }) => headers.authorization === `Basic ${btoa(`postmark:${secret}`)}`,
  },
  "gitlab-token": {
    countsQuery: true,
    type: "Push_Hook",
    hasNoId: true,
    body: (id) => json({ after: id }),
    sign: (secret) => ({ "x-gitlab-token": secret, "x-gitlab-event": "Push Hook" }),
    verify: (secret, { headers }) => headers["x-gitlab-token"] === secret,
    others: [{ headers: { "x-gitlab-event": "System Hook" } }],
  },
  telegram: {
    countsQuery: true,
    type: "event",
    hasNoId: true,
    body: (text) => json({ update_id: 1, message: { text } }),
    sign: (secret) => ({ "x-telegram-bot-api-secret-token": secret }),
    async verify(secretToken, { body, headers }) {
      const handle = webhookCallback(new Bot("token", { botInfo: { id: 1 } }), "std/http", { secretToken });
      return (await handle(new Request(PUBLIC_URL, { method: "POST", headers, body }))).ok;
    },
  },
  "a scheme of one's own": {
    countsQuery: true,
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

/** Starts an app that has the secret `site.secret`, behind a route with eight. `site.next()` is its next verdict. */
async function start(t, name, its) {
  const [app, route] = [new EventEmitter(), { ...routeOf(its.provider ?? name, its.more), path: "/hooks/{name}" }];
  const withSecrets = (secrets) => [{ ...route, receive: { ...route.receive, secrets: secrets.map((it) => (its.user ?? "") + it) } }];
  const all = [OTHER, SECRET, ...Array.from("abcdef", (letter) => `whsec_${btoa(letter.repeat(24))}`)];
  const { server } = await upstream(t, { routes: withSecrets(all) }, async ({ body, headers, url }, response) => {
    const verifying = async () => its.verify(site.secret, { body: body.toString(), headers, url });
    const isValid = Boolean(await verifying().catch(() => false));
    response.writeHead(isValid ? 200 : 400).end();
    app.emit("verdict", isValid, url, body.toString());
  });
  const verdicts = on(app, "verdict");
  const site = {
    secret: SECRET,
    inbox: route.receive.inbox,
    next: async () => (await verdicts.next()).value,
    rotate(old, next) {
      const [secret, successor] = [old, next].map((it) => (its.user ?? "") + it);
      const routes = [{ ...route, receive: { ...withSecrets(all)[0].receive, successors: [{ secret, successor }] } }];
      return put("/v1/gates/api", { upstream: `http://127.0.0.1:${server.address().port}`, routes });
    },
    /** Returns the gate's decision, and the verdict of an app that accepts the event. */
    async send(secret, id, { attempt = 0, to = "/hooks/test?a=b%20c", fields, headers: more } = {}) {
      const body = fields ? json({ ...JSON.parse(its.body(id)), ...fields }) : its.body(id, attempt);
      const path = to + (its.query?.(body) ?? "");
      const headers = { ...its.headers, ...(await its.sign(secret, body, id, path)), ...more };
      const answer = await fetch(gates[attempt] + path, { method: "POST", headers, body });
      if (answer.ok) assert.deepEqual([answer.headers.get("content-type"), await answer.text()], its.answer ?? [null, ""]);
      return { decision: [answer.status, answer.headers.get("onceward-duplicate")], accepted: [true, path, body] };
    },
  };
  return site;
}

for (const [name, its] of Object.entries(CASES)) {
  check(`${name}: the app accepts the first attempt with the provider's secret, and a retry is a duplicate`, async (t) => {
    const [site, ids] = [await start(t, name, its), [randomUUID(), randomUUID()]];
    for (const [id, secret] of [[ids[0], SECRET], [ids[1], OTHER]]) {
      site.secret = secret;
      assert.deepEqual((await site.send(`whsec_${btoa("a guess")}`, id)).decision, [401, null]);
      const { decision, accepted } = await site.send(secret, id, { attempt: 1 });
      assert.deepEqual(decision, [200, "false"]);
      assert.deepEqual((await site.send(secret, id, { attempt: 2 })).decision, [200, "true"]);
      assert.deepEqual(await site.next(), accepted);
    }
    const inbox = (await read("/v1/gates/api/inboxes")).inboxes.find(({ name }) => name === site.inbox);
    const { data } = await read(`/api/v1/app/${inbox.app_id}/msg`);
    assert.deepEqual(data.map(({ eventType }) => eventType), [its.type, its.type]);
    if (!its.hasNoId) assert.deepEqual(data.map(({ eventId }) => eventId).reverse(), ids);
  });

  check(`${name}: each subscriber gets the event once`, async (t) => {
    const [site, id] = [await start(t, name, its), randomUUID()];
    const query = [{ to: "/hooks/test?version=new" }];
    const subscribers = [{}, { secret: OTHER }, { to: "/hooks/deploy?a=b%20c" }, ...(its.countsQuery ? query : []), ...(its.others ?? [])];
    for (const { secret = SECRET, ...subscriber } of subscribers) {
      site.secret = secret;
      const { decision, accepted } = await site.send(secret, id, subscriber);
      assert.deepEqual(decision, [200, "false"], JSON.stringify(subscriber));
      assert.deepEqual(await site.next(), accepted);
      assert.deepEqual((await site.send(secret, id, { ...subscriber, attempt: 1 })).decision, [200, "true"]);
    }
    for (const copy of [...(its.countsQuery ? [] : query), ...(its.replays ?? [])]) {
      assert.deepEqual((await site.send(SECRET, id, copy)).decision, [200, "true"], JSON.stringify(copy));
    }
  });
}

for (const name of ["stripe", "github", "paddle", "telegram"]) {
  check(`${name}: an event gets another secret only when that succeeds its own`, async (t) => {
    const site = await start(t, name, CASES[name]);
    const { accepted } = await site.send(OTHER, randomUUID());
    assert.deepEqual([(await site.next())[0], (await site.next())[0]], [false, false]);
    await site.rotate(OTHER, SECRET);
    let verdict;
    // An attempt may have begun before the edit.
    while (!(verdict = await site.next())[0]);
    assert.deepEqual(verdict, accepted);
  });
}

check("Bolt answers commands and forms itself, and gets its events from the inbox", async (t) => {
  const logger = { ...Object.fromEntries(["debug", "info", "warn", "error", "setLevel", "setName"].map((it) => [it, () => {}])), getLevel: () => "error" };
  const receiver = new bolt.HTTPReceiver({ signingSecret: SECRET, endpoints: "/hooks", logger });
  const app = new bolt.App({ receiver, logger, authorize: async () => ({ botToken: "none", botId: "B1" }) });
  const [errors, route] = [{ response_action: "errors", errors: { name: "is taken" } }, routeOf("slack")];
  app.command("/greet", ({ ack, command }) => ack(`hello ${command.text}`));
  app.command("/fail", async () => assert.fail("a bug"));
  app.view("sign-up", ({ ack }) => ack(errors));
  const mentioned = new Promise((resolve) => app.event("app_mention", async ({ event }) => resolve(event.text)));
  await put("/v1/gates/api?force=true", { upstream: await listen(t, createServer(receiver.requestListener)), routes: [route] });
  const post = async (body, secret, type = "x-www-form-urlencoded") => {
    const headers = { "content-type": `application/${type}`, ...(secret && slackHeaders(secret, body)) };
    const answer = await fetch(`${gates[0]}/hooks`, { method: "POST", headers, body });
    return [answer.status, await answer.text()];
  };
  const form = { type: "view_submission", team: { id: "T1" }, user: { id: "U1" }, view: { callback_id: "sign-up" } };
  assert.deepEqual(await post("command=%2Fgreet&text=Ann", SECRET), [200, "hello Ann"]);
  assert.deepEqual(await post(`payload=${encodeURIComponent(JSON.stringify(form))}`, SECRET), [200, JSON.stringify(errors)]);
  assert.deepEqual(await post("command=%2Ffail", SECRET), [500, ""]);
  for (const secret of [SECRET, undefined]) assert.deepEqual(await post("ssl_check=1&token=a", secret), [200, ""]);
  for (const secret of ["a guess", undefined]) assert.match((await post("command=%2Fgreet", secret)).join(), /^401,.*authentication_error/);
  const event = json({ type: "event_callback", event_id: "Ev1", team_id: "T1", event: { type: "app_mention", text: "hi" } });
  assert.deepEqual([await post(event, SECRET, "json"), await mentioned], [[200, ""], "hi"]);
  assert.equal((await read("/v1/gates/api/inboxes")).inboxes.find(({ name }) => name === route.receive.inbox).stored, 1);
});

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
