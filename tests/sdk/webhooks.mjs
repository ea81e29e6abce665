// Tests a cluster with the official `svix` package for JavaScript, and its webhooks with `standardwebhooks`.
//
// webhooks.mjs MODULES URL [URL ...]: the directory with the packages, and the URLs of the nodes. Each call goes to another
// node than the one before. The exit status is 0 if everything works as Svix's API says.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

const [modules, ...urls] = process.argv.slice(2);
const require = createRequire(join(modules, "node_modules", "x.js"));
const { Svix } = require("svix");
const { Webhook } = require("standardwebhooks");

const ARRIVES_MAX_MS = 20_000;

const clients = urls.map((serverUrl) => new Svix("token", { serverUrl }));
let turn = 0;
const node = () => clients[turn++ % clients.length];

/** The requests that came, by path. */
const came = new Map();
const server = createServer((request, response) => {
  const chunks = [];
  request.on("data", (chunk) => chunks.push(chunk));
  request.on("end", () => {
    const delivery = { headers: request.headers, body: Buffer.concat(chunks).toString() };
    came.set(request.url, [...(came.get(request.url) ?? []), delivery]);
    response.writeHead(request.url.startsWith("/fail") ? 500 : 200).end("thanks");
  });
});

async function until(what, found) {
  for (const end = Date.now() + ARRIVES_MAX_MS; ; await sleep(20)) {
    const result = await found();
    if (result) return result;
    assert(Date.now() < end, what);
  }
}

const arrived = (path, count) =>
  until(`${count} deliveries to ${path}`, () => (came.get(path)?.length >= count ? came.get(path) : undefined));

const refused = (status, call) => assert.rejects(call, (error) => error.code === status);

async function applications() {
  const app = await node().application.create({ name: "Acme", uid: "js", metadata: { plan: "gold" } });
  assert.equal((await node().application.getOrCreate({ name: "Another", uid: "js" })).id, app.id);
  assert.deepEqual(await node().application.get(app.id), app);
  assert.equal((await node().application.patch("js", { name: "Acme Inc." })).name, "Acme Inc.");
  assert.equal((await node().application.upsert("js", { name: "Acme", uid: "js" })).name, "Acme");
  assert((await node().application.list({ limit: 250 })).data.some((listed) => listed.id === app.id));
  await refused(404, () => node().application.get("nobody"));
  return app;
}

async function eventTypes() {
  const made = await node().eventType.create({ name: "js.made", description: "x", schemas: { 1: { type: "object" } } });
  assert.equal((await node().eventType.get("js.made")).description, made.description);
  assert.equal((await node().eventType.patch("js.made", { description: "y" })).description, "y");
  assert.equal((await node().eventType.upsert("js.made", { description: "z" })).description, "z");
  assert((await node().eventType.list({ limit: 250 })).data.some((listed) => listed.name === "js.made"));
  const spec = { webhooks: { "js.imported": { post: { description: "from a document" } } } };
  assert.deepEqual((await node().eventType.importOpenapi({ spec })).data.modified, ["js.imported"]);
  await node().eventType.delete("js.imported");
}

async function deliveries(url, app) {
  const endpoint = await node().endpoint.create("js", { url: `${url}/all`, uid: "all", eventTypes: ["js.made"] });
  assert.equal((await node().endpoint.get("js", "all")).id, endpoint.id);
  assert.deepEqual(endpoint.eventTypes, ["js.made"]);
  assert.equal((await node().endpoint.list("js")).data.length, 1);
  await node().endpoint.setHeaders("js", "all", { headers: { "X-Tenant": "acme" } });
  await node().endpoint.patchHeaders("js", "all", { headers: { "X-Other": "1" } });
  assert.deepEqual((await node().endpoint.getHeaders("js", "all")).headers, { "X-Tenant": "acme", "X-Other": "1" });

  const payload = { amount: 4200, to: "Zoë", nested: [1, 2.5, null] };
  const message = await node().message.create("js", { eventType: "js.made", eventId: "e1", payload });
  const { key } = await node().endpoint.getSecret("js", "all");
  const [first] = await arrived("/all", 1);
  assert.deepEqual(new Webhook(key).verify(first.body, first.headers), payload);
  assert.deepEqual([first.headers["webhook-id"], first.headers["x-tenant"]], [message.id, "acme"]);
  assert.equal((await node().message.get("js", "e1")).id, message.id);
  assert.equal((await node().message.list("js", { eventTypes: ["js.made"] })).data.length, 1);

  const attempt = await until("an attempt", async () => (await node().messageAttempt.listByMsg("js", "e1")).data[0]);
  assert.equal((await node().messageAttempt.get("js", "e1", attempt.id)).responseStatusCode, 200);
  assert.equal((await node().messageAttempt.listByEndpoint("js", "all")).data.length, 1);
  assert.equal((await node().messageAttempt.listAttemptedMessages("js", "all")).data[0].id, message.id);
  assert.equal((await node().messageAttempt.listAttemptedDestinations("js", "e1")).data[0].id, endpoint.id);
  assert.equal((await node().endpoint.getStats("js", "all")).success, 1);
  await node().messageAttempt.resend("js", "e1", "all");
  await node().endpoint.sendExample("js", "all", { eventType: "svix.ping" });
  await arrived("/all", 3);

  const since = new Date(Date.now() - 3_600_000);
  const task = await node().endpoint.recover("js", "all", { since });
  await node().endpoint.replayMissing("js", "all", { since });
  await node().endpoint.bulkReplay("js", "all", { since });
  await arrived("/all", 5);
  assert.equal((await node().backgroundTask.get(task.id)).id, task.id);
  assert((await node().backgroundTask.list()).data.length >= 3);

  await node().messageAttempt.expungeContent("js", "e1", attempt.id);
  await node().message.expungeContent("js", "e1");
  await node().endpoint.rotateSecret("js", "all", {});
  assert.notEqual((await node().endpoint.getSecret("js", "all")).key, key);
  assert.equal((await node().endpoint.patch("js", "all", { disabled: true })).disabled, true);
  assert.equal((await node().endpoint.upsert("js", "all", { url: `${url}/moved` })).disabled, false);

  const { token } = await node().authentication.appPortalAccess("js", {});
  const customer = new Svix(token, { serverUrl: urls[0] });
  assert.equal((await customer.application.get("js")).id, app.id);
  await customer.authentication.logout();
  await refused(401, () => customer.endpoint.list("js"));
  await node().endpoint.delete("js", "all");
}

async function polling() {
  // The package has no field for this.
  const made = await fetch(`${urls[0]}/api/v1/app/js/endpoint`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ uid: "inbox", polling: true }),
  });
  assert.equal(made.status, 201);
  for (const n of [1, 2]) await node().message.create("js", { eventType: "js.made", payload: { n } });
  const { poller } = node().message;
  const batch = await poller.poll("js", "inbox", { limit: 1 });
  assert.deepEqual([batch.data[0].payload, batch.done], [{ n: 1 }, false]);
  assert.deepEqual((await poller.poll("js", "inbox", { iterator: batch.iterator })).data[0].payload, { n: 2 });
  const mine = await poller.consumerPoll("js", "inbox", "billing");
  assert.equal(mine.data.length, 2);
  assert.equal((await poller.consumerPoll("js", "inbox", "billing", { iterator: mine.iterator })).data.length, 0);
  await poller.consumerSeek("js", "inbox", "billing", { after: new Date(0) });
  assert.equal((await poller.consumerPoll("js", "inbox", "billing")).data.length, 2);
}

async function operational(url) {
  const { endpoint } = node().operationalWebhook;
  const watch = await endpoint.create({ url: `${url}/operations`, eventTypes: ["message.attempt.exhausted"] });
  assert.equal((await endpoint.get(watch.id)).id, watch.id);
  assert.deepEqual(watch.eventTypes, ["message.attempt.exhausted"]);
  await node().endpoint.create("js", { url: `${url}/fail` });
  const lost = await node().message.create("js", { eventType: "js.made", payload: {} });
  const [told] = await arrived("/operations", 1);
  const { key } = await endpoint.getSecret(watch.id);
  assert.equal(new Webhook(key).verify(told.body, told.headers).data.msgId, lost.id);
  await endpoint.delete(watch.id);
}

server.listen(0, "127.0.0.1");
await once(server, "listening");
const url = `http://127.0.0.1:${server.address().port}`;
const app = await applications();
await eventTypes();
await deliveries(url, app);
await polling();
await operational(url);
await node().application.delete("js");
await refused(404, () => node().message.create("js", { eventType: "a", payload: {} }));
server.close();
server.closeAllConnections();
