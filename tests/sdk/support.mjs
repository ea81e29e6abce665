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
  setTimeout(() => response.end("receiver-says"), 200);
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

async function lift(row, name = "Lift ban") {
  await row.getByRole("button", { name }).click();
  await row.getByRole("dialog").getByRole("button", { name }).click();
  await shown(name === "Reset" ? "The usage is reset" : "The ban is lifted");
}

async function aBanAtAGateIsLifted() {
  await done("PUT", "/v1/policies/orders", { rate: "1/h", ban_ms: 86_400_000, timeout_ms: 2_000 });
  const routes = [{ path: "/**", limits: [{ policy: "orders", key: "{account}" }] }];
  await done("PUT", "/v1/gates/shop", { upstream, account: "{header.x-user}", routes });
  const order = async () => (await fetch(process.env.GATE, { headers: { "x-user": "cus_1" } })).status;
  await until("the node knows the gate and its policy", async () => (await order()) === 200);
  assert.deepEqual([await order(), await order()], [429, 429]);
  await done("POST", "/api/v1/app", { name: "Ann's shop", uid: "cus_1" });
  await page.getByRole("link", { name: "Bans" }).click();
  await page.getByRole("row", { name: /cus_1 Banned orders The policy in 24 h/ }).waitFor();
  assert.equal(await page.getByRole("button", { name: /^Ban/ }).count(), 0);
  await search("ann's");
  await lift(page.getByRole("row", { name: /cus_1 orders Banned For another 1 day 2 (now|\d+ s ago)/ }));
  await page.getByRole("row", { name: /cus_1 orders Ban has ended/ }).waitFor();
  assert.deepEqual([await page.getByText("Banned", { exact: true }).count(), await order()], [0, 200]);
  assert.match(await page.locator("main time").first().getAttribute("title"), /^20\d\d-.* UTC$/);
}

async function aCustomerIsFoundByAnApiKeyThatNoUrlHas() {
  const routes = [{ path: "/**", limits: [{ policy: "orders", key: "{account}" }] }];
  await done("PUT", "/v1/gates/keyed", { upstream, hosts: ["keyed.test"], account: "{header.x-api-key|hash}", routes });
  const { account } = await (await done("POST", "/v1/gates/keyed/account", { credential: "sk-live-bob" })).json();
  await until("the node knows the gate", async () => {
    await page.goto(`${urls[0]}/console/customers`);
    return (await page.getByRole("button", { name: "Find by API key" }).count()) > 0;
  });
  const requested = [];
  page.on("request", (request) => requested.push(request.url()));
  await page.getByRole("button", { name: "Find by API key" }).click();
  assert.deepEqual(await page.getByLabel("Gate").locator("option").allTextContents(), ["keyed"]);
  await page.getByLabel("API key", { exact: true }).fill(" sk-live-bob ");
  await page.getByRole("button", { name: "Find", exact: true }).click();
  await page.getByRole("heading", { name: account }).waitFor();
  const audit = await (await done("GET", "/v1/audit")).text();
  assert.doesNotMatch([...requested, await page.content(), audit].join(), /sk-live-bob/);
  return account;
}

async function anOperatorBansAndFindsThatInTheAuditLog(account) {
  const admin = watch(await browser.newPage());
  await admin.context().addCookies([{ name: "onceward-console", value: process.env.ADMIN, url: `${urls[0]}/console` }]);
  const ban = async (duration) => {
    await admin.goto(`${urls[0]}/console/customer?key=${account}`);
    await admin.getByRole("button", { name: "Ban", exact: true }).click();
    await admin.getByLabel("Duration").fill(duration);
    await admin.getByRole("dialog").getByRole("button", { name: "Ban" }).click();
  };
  await ban("900d");
  await admin.getByText("enter it like 15min").waitFor();
  await ban("15min");
  await admin.getByText("Every request is denied for another 15 minutes").waitFor();
  await admin.getByText("this limit had no request for it in the last hour").waitFor();
  await until("the ban is audited", async () => {
    await admin.goto(`${urls[0]}/console/audit?q=${account}`);
    return (await admin.getByRole("row", { name: /Bans a key under a rate. Policy orders Key \w+ For 15 minutes .* Done/ }).count()) > 0;
  });
  assert.equal(await admin.locator("tbody tr").count(), 2);
  const refused = await page.request.post(`${urls[0]}/console/bans`, { form: { policy: "orders", key: "x", for: "1h" } });
  assert.equal(refused.status(), 403);
  await page.goto(`${urls[0]}/console/bans?policy=orders`);
  await lift(page.getByRole("row", { name: /orders A person in 1[45] min/ }));
  assert.equal(new URL(page.url()).searchParams.get("policy"), "orders");
  await shown("No bans");

  // This key has a prefix, and no request of it was refused yet.
  await done("PUT", "/v1/limits/=5%2Fh/view:cus_1/ban", { ban_ms: 3_600_000 });
  await admin.clock.install();
  for (const query of ["customers?q=ann", "customer?key=cus_1"]) {
    await admin.goto(`${urls[0]}/console/${query}`);
    await admin.getByRole("row", { name: /view:cus_1 Banned 5\/h A person in (59|60) min/ }).waitFor();
  }
  await admin.clock.fastForward("30:00");
  await admin.getByRole("row", { name: /A person in (29|30) min/ }).waitFor();
}

async function aRateWithoutAPolicyIsLifted() {
  const limit = rateLimit(new Onceward(urls, { token: process.env.ADMIN }), "1/day", { scope: MARKUP, key: () => "cus_2", timeoutMs: 30_000 });
  const check = async () => (await limit(() => new Response())(new Request("http://shop.test/"))).status;
  assert.deepEqual([await check(), await check()], [200, 429]);
  await page.goto(`${urls[0]}/console/customer?key=cus_2`);
  const row = page.getByRole("row", { name: "1/d Rate exceeded" });
  assert.deepEqual([await row.getByRole("link").first().textContent(), await page.locator("main img").count()], [`${MARKUP}:cus_2`, 0]);
  await lift(row, "Reset");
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
  assert.deepEqual(links, ["Customers", "Refusals", "Bans", "Idempotency keys", "API reference"]);
  for (const closed of ["overview", "cluster", "cluster/now", "audit", "gates", "policies", "applications", "webhooks"]) {
    assert.equal((await page.request.get(`${urls[0]}/console/${closed}`)).status(), 403, closed);
  }
  await aBanAtAGateIsLifted();
  await anOperatorBansAndFindsThatInTheAuditLog(await aCustomerIsFoundByAnApiKeyThatNoUrlHas());
  await aRateWithoutAPolicyIsLifted();
  await aQuotaIsShownAndNotReset();
  const pages = await aMessageIsResentAndAKeyIsFoundWithoutTheirContents();
  await until("the actions are audited", async () => {
    const own = (await (await done("GET", "/v1/audit")).text()).split("\n").filter((line) => line.includes('"desk"'));
    return ["orders/fill", "endpoint/resend"].every((path) => own.some((line) => line.includes(path)));
  });
  const lists = { "support-refusals": `${urls[0]}/console/refusals`, "support-bans": `${urls[0]}/console/bans` };
  await everybodyCanUse({ ...pages, ...lists }, await page.context().cookies());
} finally {
  await browser.close();
  server.close().closeAllConnections();
}
