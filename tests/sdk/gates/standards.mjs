// Providers whose signatures or handshakes need more than a scheme, and the newer parts of Standard Webhooks. The official
// SDK of each checks what the gate forwards or responds. No provider is called.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHmac, generateKeyPairSync, randomBytes, sign } from "node:crypto";
import { EventEmitter, on } from "node:events";

import { check, gates, put, require, upstream } from "./setup.mjs";

const { hmacValidator: AdyenValidator } = require("@adyen/api-library");
const { EventWebhook, EventWebhookHeader } = require("@sendgrid/eventwebhook");
const { AwsLambdaReceiver } = require("@zoom/rivet/users");
const { Webhook } = require("standardwebhooks");

const [SECRET, OTHER, NEXT] = ["ab", "cd", "ef"].map((byte) => byte.repeat(32));
const nowS = () => Math.floor(Date.now() / 1_000);
const hmac = (secret, text) => createHmac("sha256", secret).update(text).digest("hex");
const python = (code, ...values) => execFileSync(process.env.ONCEWARD_SDK_PYTHON, ["-c", `import sys; a = sys.argv[1:]\n${code}`, ...values], { encoding: "utf8" }).trim();

async function call(path, body) {
  const answer = await fetch(process.argv[3] + path, body && { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) });
  assert.ok(answer.ok, `${path}: ${answer.status}`);
  return await answer.json();
}

let inboxes = 0;

/** Starts an app behind a route. `next()` is the next request that it gets, and `stored()` the inbox's events. */
async function start(t, provider, secrets, more = {}) {
  const [app, inbox] = [new EventEmitter(), `inbox-${++inboxes}`];
  const arrivals = on(app, "request");
  const { server } = await upstream(t, { routes: [{ path: "/hooks", receive: { provider, secrets, inbox, ...more } }] }, ({ body, headers }, response) => {
    app.emit("request", { body: body.toString(), headers });
    response.end();
  });
  return {
    url: `http://127.0.0.1:${server.address().port}`,
    next: async () => (await arrivals.next()).value[0],
    async stored() {
      const { app_id: id } = (await call("/v1/gates/api/inboxes")).inboxes.find(({ name }) => name === inbox);
      return id ? (await call(`/api/v1/app/${id}/msg`)).data : [];
    },
  };
}

let sent = 0;

/** Returns the status, whether the event is a duplicate, and the body. Each call goes to another node. */
async function post(body, headers = {}) {
  const answer = await fetch(`${gates[sent++ % gates.length]}/hooks`, { method: "POST", headers, body });
  return [answer.status, answer.headers.get("onceward-duplicate"), await answer.text()];
}

check("Zoom's challenge gets the response of its SDK, which accepts the events too", async (t) => {
  const site = await start(t, "zoom", [OTHER, SECRET]);
  const receiver = new AwsLambdaReceiver({ webhooksSecretToken: SECRET });
  receiver.init({ eventEmitter: new EventEmitter() });
  const handle = await receiver.start();
  const signed = (body, secret = SECRET, at = nowS() - 3_600) => ({ "x-zm-request-timestamp": String(at), "x-zm-signature": `v0=${hmac(secret, `v0:${at}:${body}`)}` });
  const challenge = JSON.stringify({ event: "endpoint.url_validation", payload: { plainToken: "qgg8" } });
  const [[status, , text], official] = [await post(challenge, signed(challenge)), await handle({ body: challenge, headers: signed(challenge) }, {})];
  assert.deepEqual([status, JSON.parse(text)], [200, JSON.parse(official.body)]);
  assert.equal((await post(challenge, signed(challenge, NEXT)))[0], 401);
  const body = JSON.stringify({ event: "user.created", event_ts: 1, payload: { name: "é" } });
  assert.deepEqual([await post(body, signed(body)), await post(body, signed(body, SECRET, nowS()))], [[200, "false", ""], [200, "true", ""]]);
  assert.equal((await handle(await site.next(), {})).statusCode, 200);
  assert.deepEqual((await site.stored()).map(({ eventType }) => eventType), ["user.created"]);
});

check("Adyen gets [accepted], and its SDK verifies a payment with the secret's successor, and a signed body", async (t) => {
  const site = await start(t, "adyen", [SECRET, NEXT], { successors: [{ secret: SECRET, successor: NEXT }] });
  const adyen = new AdyenValidator();
  const payment = (fields, secret = SECRET, changed = {}) => {
    const item = { amount: { value: 1130, currency: "EUR" }, pspReference: "79", merchantAccountCode: "Shop", merchantReference: "a:é\\", eventCode: "AUTHORISATION", success: "true", ...fields };
    const additionalData = { hmacSignature: adyen.calculateHmac(item, secret) };
    return JSON.stringify({ live: "false", notificationItems: [{ NotificationRequestItem: { additionalData, ...item, ...changed } }] }, null, 1).replaceAll("/", "\\/");
  };
  for (const forged of [payment({}, OTHER), payment({}, SECRET, { amount: { value: 1, currency: "EUR" } }), '{"notificationItems": []}', "a=b"]) {
    assert.equal((await post(forged))[0], 401, forged);
  }
  for (const fields of [{ success: "false" }, {}, { reason: "news of the same payment" }, { eventCode: "REFUND", originalReference: "78" }]) {
    assert.deepEqual(await post(payment({ ...fields, eventDate: "1" })), [200, "false", "[accepted]"]);
    assert.deepEqual(await post(`${payment({ eventDate: "2", ...fields }, NEXT)} `), [200, "true", "[accepted]"]);
    const { body } = await site.next();
    assert.ok(adyen.validateHMAC(JSON.parse(body).notificationItems[0].NotificationRequestItem, NEXT));
    assert.deepEqual(JSON.parse(body), JSON.parse(payment({ ...fields, eventDate: "1" }, NEXT)));
  }
  const transfer = JSON.stringify({ type: "balancePlatform.transfer.created", data: { id: "1" } });
  assert.deepEqual(await post(transfer, { hmacsignature: adyen.calculateHmac(transfer, SECRET) }), [200, "false", "[accepted]"]);
  const { body, headers } = await site.next();
  assert.ok(adyen.validateHMACSignature(NEXT, headers.hmacsignature, body));
  const stored = await site.stored();
  assert.deepEqual(stored.map(({ eventType }) => eventType), ["balancePlatform.transfer.created", "REFUND", ...Array(3).fill("AUTHORISATION")]);
  assert.equal(stored[1].payload.json.notificationItems[0].NotificationRequestItem.additionalData.hmacSignature, "");
});

check("Mailgun's SDK verifies a fresh signature, none is stored, and a token is good for one event", async (t) => {
  const site = await start(t, "mailgun", [OTHER, SECRET]);
  const event = (id, { secret = SECRET, ageS = 30_000, parent } = {}) => {
    const [timestamp, token] = [String(nowS() - ageS), randomBytes(25).toString("hex")];
    const signature = { timestamp, token, signature: hmac(secret, timestamp + token), "parent-signature": parent && hmac(parent, timestamp + token) };
    return JSON.stringify({ signature, "event-data": { id, timestamp: 1770920772.25, event: "delivered" } });
  };
  for (const forged of [event("a", { secret: NEXT }), event("a", { ageS: 90_000 }), "timestamp=1"]) assert.equal((await post(forged))[0], 401);
  for (const [id, how, field] of [["a", {}, "signature"], ["b", { secret: NEXT, parent: SECRET }, "parent-signature"]]) {
    const body = event(id, how);
    const edited = JSON.stringify({ ...JSON.parse(body), "event-data": { id: "made up", event: "complained" } });
    assert.deepEqual([await post(body), await post(body), await post(edited)], [[200, "false", ""], [200, "true", ""], [200, "true", ""]]);
    const { signature, "event-data": data } = JSON.parse((await site.next()).body);
    const code = "from mailgun.security import SecurityGuard; print(SecurityGuard.verify_webhook(*a, max_age_seconds=300))";
    assert.notEqual(signature.token, JSON.parse(body).signature.token);
    assert.deepEqual([data.id, python(code, SECRET, signature.token, signature.timestamp, signature[field])], [id, "True"]);
  }
  assert.deepEqual((await site.stored()).map(({ eventType, payload }) => [eventType, payload.json.signature.signature]), [["delivered", ""], ["delivered", ""]]);
});

check("SendGrid's own signature reaches its SDK", async (t) => {
  const [pair, other] = [1, 2].map(() => generateKeyPairSync("ec", { namedCurve: "P-256" }));
  const secret = pair.publicKey.export({ type: "spki", format: "der" }).toString("base64");
  await assert.rejects(put("/v1/gates/api", { upstream: "http://127.0.0.1:9", routes: [{ path: "/a", receive: { provider: "sendgrid", secrets: ["SG.key"] } }] }), /verification key/);
  const [site, body] = [await start(t, "sendgrid", [secret]), `${JSON.stringify([{ event: "open", sg_event_id: "é" }])}\r\n`];
  const [SIGNATURE, TIMESTAMP] = [EventWebhookHeader.SIGNATURE(), EventWebhookHeader.TIMESTAMP()].map((name) => name.toLowerCase());
  const signed = (key, at = nowS() - 7_200) => ({ [TIMESTAMP]: String(at), [SIGNATURE]: sign("sha256", Buffer.from(at + body), key).toString("base64") });
  assert.deepEqual([(await post(body, signed(other.privateKey)))[0], (await post(`${body} `, signed(pair.privateKey)))[0]], [401, 401]);
  assert.deepEqual([await post(body, signed(pair.privateKey)), await post(body, signed(pair.privateKey, nowS()))], [[200, "false", ""], [200, "true", ""]]);
  const [got, sendgrid] = [await site.next(), new EventWebhook()];
  assert.ok(sendgrid.verifySignature(sendgrid.convertPublicKeyToECDSA(secret), got.body, got.headers[SIGNATURE], got.headers[TIMESTAMP]));
});

check("an endpoint verification gets the response of the secret that signed it or of the newest, and is no event", async (t) => {
  const secrets = ["the first subscriber's", "the newest secret of all", "the one that it replaces"].map((text) => `whsec_${btoa(text)}`);
  const site = await start(t, "standard-webhooks", secrets, { successors: [{ secret: secrets[2], successor: secrets[1] }] });
  const challenge = randomBytes(32).toString("base64");
  const signed = (secret, at) => ({ "webhook-id": "msg_1", "webhook-timestamp": String(at), "webhook-signature": new Webhook(secret).sign("msg_1", new Date(at * 1_000), "{}") });
  for (const [headers, secret, body = "{}"] of [[signed(secrets[0], nowS()), secrets[0]], [signed(secrets[0], 1), secrets[0]], [{}, secrets[1]], [{}, secrets[1], " ".repeat(70_000)]]) {
    const answer = await fetch(`${gates[0]}/hooks`, { method: "POST", headers: { ...headers, "webhook-challenge": challenge }, body });
    assert.equal(answer.status, 204);
    new Webhook(secret).verifyEndpointVerificationResponse(challenge, answer.headers.get("webhook-challenge-response"));
  }
  assert.deepEqual(await site.stored(), []);
});

check("the library verifies deliveries and polled messages of an Ed25519 key, for their own endpoint only", async (t) => {
  const arrivals = new EventEmitter();
  const next = on(arrivals, "request");
  const { server } = await upstream(t, { routes: [{ path: "/**", exempt: true }] }, (request, response) => arrivals.emit("request", request) && response.end());
  const [app, secret] = [`/api/v1/app/${(await call("/api/v1/app", { name: "Shop" })).id}`, `whsk_${randomBytes(32).toString("base64")}`];
  const pushed = await call(`${app}/endpoint`, { url: `http://127.0.0.1:${server.address().port}/`, secret });
  const polled = await call(`${app}/endpoint`, { polling: true, secret });
  const { key } = await call(`${app}/endpoint/${pushed.id}/secret`);
  assert.equal(key, python("from standardwebhooks import WebhookAsymmetricSigner as S; print(S(a[0]).public_key())", secret));
  await call(`${app}/msg`, { eventType: "a", payload: { name: "é" } });
  const verifies = (id, { body, headers }) => {
    const code = "import json, standardwebhooks as s\ntry: print(bool(s.WebhookAsymmetric(a[0], [a[1]]).verify(a[2], json.loads(a[3]))))\nexcept s.WebhookVerificationError: print(False)";
    return python(code, id, key, body.toString(), JSON.stringify(headers)) === "True";
  };
  const [[request], [message]] = [(await next.next()).value, (await call(`${app}/poller/${polled.id}`)).data];
  assert.deepEqual([verifies(pushed.id, request), verifies(polled.id, message), verifies(polled.id, request)], [true, true, false]);
});
