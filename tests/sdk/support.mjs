// A person whose token has only the right support helps customers in Chromium. GATE is the URL of a node's gates,
// and ADMIN an admin's token. See browser.mjs for the arguments.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";

import { rateLimit } from "../../clients/js/fetch.js";
import { Onceward } from "../../clients/js/index.js";
import { browser, everybodyCanUse, urls, watch } from "./browser.mjs";

const SECRETS = ["hook-token", "card-4242", "stored-answer", "receiver-says", "whsec_"];
const MARKUP = `<img src=x onerror=alert(1)>"&`;

async function call(method, path, body, token = process.env.ADMIN) {
  const headers = { "content-type": "application/json", authorization: `Bearer ${token}` };
  return await fetch(urls[1] + path, { method, headers, body: JSON.stringify(body) });
}

async function done(method, path, body) {
  const answer = await call(method, path, body);
  assert.ok(answer.ok, `${method} ${path}: ${answer.status} ${await answer.clone().text()}`);
  return answer;
}

async function until(what, holds) {
  for (let tries = 0; !(await holds()); tries++) {
    assert.ok(tries < 600, what);
    await sleep(100);
  }
}

let deliveries = 0;
const server = createServer((request, response) => {
  deliveries += Number(request.url.includes("hook-token"));
  response.end("receiver-says");
}).listen(0, "127.0.0.1");
await once(server, "listening");
const upstream = `http://127.0.0.1:${server.address().port}`;
const page = watch(await browser.newPage());
const shown = (words) => page.getByText(words).first().waitFor();

async function expectNoSecret() {
  const content = await page.content();
  assert.deepEqual(SECRETS.filter((secret) => content.includes(secret)), [], page.url());
}

async function search(text) {
  await page.getByRole("link", { name: "Customers" }).first().click();
  await page.getByRole("searchbox").fill(text);
  await page.getByRole("button", { name: "Search" }).click();
}

async function lift(row) {
  await row.getByRole("button", { name: "Reset" }).click();
  await row.getByRole("dialog").getByRole("button", { name: "Reset" }).click();
  await shown("The usage is reset");
}

async function aBanAtAGateIsLifted() {
  await done("PUT", "/v1/policies/orders", { rate: "1/h", ban_ms: 86_400_000, timeout_ms: 2_000 });
  const routes = [{ path: "/**", limits: [{ policy: "orders", key: "{account}" }] }];
  await done("PUT", "/v1/gates/shop", { upstream, account: "{header.x-user}", routes });
  const order = async () => (await fetch(process.env.GATE, { headers: { "x-user": "cus_1" } })).status;
  await until("the node knows the gate and its policy", async () => (await order()) === 200);
  assert.deepEqual([await order(), await order()], [429, 429]);
  await search("cus_1");
  await lift(page.getByRole("row", { name: /cus_1 orders Banned/ }));
  assert.equal(await order(), 200);
}

async function aRateWithoutAPolicyIsLifted() {
  const limit = rateLimit(new Onceward(urls, { token: process.env.ADMIN }), "1/day", { scope: MARKUP, key: () => "cus_2", timeoutMs: 30_000 });
  const check = async () => (await limit(() => new Response())(new Request("http://shop.test/"))).status;
  assert.deepEqual([await check(), await check()], [200, 429]);
  await page.goto(`${urls[0]}/console/customer?key=cus_2`);
  const row = page.getByRole("row", { name: "1/d Rate exceeded" });
  assert.deepEqual([await row.getByRole("link").first().textContent(), await page.locator("main img").count()], [`${MARKUP}:cus_2`, 0]);
  await lift(row);
  assert.deepEqual([new URL(page.url()).searchParams.get("key"), await check()], ["cus_2", 200]);
}

async function aQuotaIsShownAndNotReset() {
  await done("PUT", "/v1/policies/calls", { algorithm: "calendar", rate: "1/month", timeout_ms: 2_000 });
  const check = async () => (await call("POST", "/v1/limits/check", { checks: [{ policy: "calls", key: "cus_3" }] })).status;
  await until("the quota refuses", async () => (await check()) === 429);
  await page.goto(`${urls[0]}/console/customer?key=cus_3`);
  await shown("Quota used up");
  assert.equal(await page.getByRole("button", { name: "Reset" }).count(), 0);
  assert.equal((await call("DELETE", "/v1/limits/calls/cus_3", undefined, "the-secret-of-desk")).status, 403);
}

async function aMessageIsResentAndAKeyIsFoundWithoutTheirContents() {
  await done("POST", "/api/v1/app", { name: "Ann's shop", uid: "cus_1" });
  await done("POST", "/api/v1/app/cus_1/endpoint", { url: `${upstream}/hook-token` });
  const key = { account: "cus_1", key: "order 7" };
  const { token } = await (await done("POST", "/v1/idempotency/begin", { ...key, fingerprint: "f" })).json();
  const messages = [{ eventType: "order.paid", payload: { card: "card-4242" } }];
  await done("POST", "/v1/idempotency/complete", { ...key, token, response: { status: 201, body: "stored-answer" }, messages });
  await until("the message arrives", () => deliveries > 0);

  const pages = { "support-customer": `${urls[0]}/console/customer?key=cus_1` };
  await page.goto(pages["support-customer"]);
  await expectNoSecret();
  await page.getByRole("link", { name: upstream }).click();
  await until("the attempt is listed", async () => (await page.reload()) && (await page.getByText("Delivered").count()) > 0);
  await expectNoSecret();
  pages["support-endpoint"] = page.url();
  const before = deliveries;
  await page.getByRole("button", { name: "Resend" }).click();
  await until("the message arrives again", () => deliveries > before);

  await page.getByRole("link", { name: "Idempotency keys" }).click();
  await page.getByRole("searchbox").fill(key.account);
  await page.getByLabel("Key", { exact: true }).fill(key.key);
  await page.getByRole("button", { name: "Search" }).click();
  await shown("Status code");
  await expectNoSecret();
  const asAdmin = await fetch(page.url(), { headers: { cookie: `onceward-console=${process.env.ADMIN}` } });
  assert.match(await asAdmin.text(), /stored-answer/);
  return { ...pages, "support-key": page.url() };
}

try {
  await page.goto(urls[0]);
  await page.getByLabel("Token").fill("the-secret-of-desk");
  await page.getByRole("button", { name: "Sign in" }).click();
  await page.getByRole("button", { name: "Sign out" }).waitFor();
  const links = await page.getByRole("navigation").getByRole("link").allTextContents();
  assert.deepEqual(links, ["Customers", "Refusals", "Idempotency keys", "API reference"]);
  for (const closed of ["overview", "cluster", "cluster/now", "audit", "gates", "policies", "applications", "webhooks"]) {
    assert.equal((await page.request.get(`${urls[0]}/console/${closed}`)).status(), 403, closed);
  }
  await aBanAtAGateIsLifted();
  await aRateWithoutAPolicyIsLifted();
  await aQuotaIsShownAndNotReset();
  const pages = await aMessageIsResentAndAKeyIsFoundWithoutTheirContents();
  await until("the actions are audited", async () => {
    const own = (await (await done("GET", "/v1/audit")).text()).split("\n").filter((line) => line.includes('"desk"'));
    return ["orders/fill", "endpoint/resend"].every((path) => own.some((line) => line.includes(path)));
  });
  await everybodyCanUse({ ...pages, "support-refusals": `${urls[0]}/console/refusals` }, await page.context().cookies());
} finally {
  await browser.close();
  server.close().closeAllConnections();
}
