// Looks in Chromium at what needs a person's attention: a policy's overrides, a gate's warnings, and an endpoint that
// fails. See browser.mjs for the arguments.

import assert from "node:assert/strict";
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";

import { browser, done, everybodyCanUse, urls, watch } from "./browser.mjs";

const receiver = createServer((_, response) => setTimeout(() => response.writeHead(500).end("the database is down"), 200));
await once(receiver.listen(0, "127.0.0.1"), "listening");

const page = watch(await browser.newPage());
const link = (name) => page.getByRole("link", { name, exact: true });
const button = (name) => page.getByRole("button", { name, exact: true });
const shown = (words) => page.getByText(words).first().waitFor();

async function everyOverrideCanBeFoundAndSurvivesAChange() {
  const odd = "auth0|<b>&x=1#?+%41";
  // The denied keys fill more than the 64 KiB of other forms.
  const denied = Array.from({ length: 998 }, (_, n) => `user-${String(n).padStart(3, "0")}-${"|".repeat(30)}`);
  const overrides = { [odd]: { rate: "50/s", burst: 75 }, "pro:*": { rate: "9/s", burst: 9 }, ...Object.fromEntries(denied.map((key) => [key, "deny"])) };
  await done("PUT", "/v1/policies/api?force=true", { rate: "5/s", overrides });
  await page.goto(`${urls[0]}/console/policies`);
  await page.getByRole("row", { name: /^api Token bucket 5\/s – 1,000/ }).waitFor();
  await link("api").click();
  await shown('Warning: the override "pro:*"');
  await shown("1 to 50 of 1,000");
  await page.getByRole("row", { name: `${odd} 50/s, burst 75` }).waitFor();
  await page.getByRole("searchbox", { name: "Key", exact: true }).fill("user-9");
  await page.keyboard.press("Enter");
  await shown("1 to 50 of 98");
  await link("Next").click();
  await shown("51 to 98 of 98");
  assert.deepEqual(await page.locator("#overrides td a").allTextContents(), denied.slice(950));
  await page.getByRole("row", { name: `${denied[997]} Denied` }).waitFor();
  await page.getByRole("searchbox", { name: "Key", exact: true }).fill("auth0");
  await page.keyboard.press("Enter");
  await link(odd).click();
  await page.locator(".meter", { hasText: "50/s, burst 75" }).getByText("75 of 75 tokens left").waitFor();
  await page.getByLabel("Rate", { exact: true }).fill("6/s");
  await button("Save").click();
  await shown("The policy is saved");
  assert.deepEqual((await (await done("GET", "/v1/policies/api")).json()).overrides, overrides);
  return `${urls[0]}/console/policy/api?key=pro:*&q=user-99`;
}

async function aGateShowsItsUpstreamsAndWarnings() {
  const key = generateKeyPairSync("ec", { namedCurve: "P-256" }).publicKey.export({ format: "jwk" });
  const routes = [
    { path: "/orders", anonymous: true, limits: ["{client}", "{header.x-plan}"].map((key) => ({ policy: "api", key })) },
    { path: "/login", anonymous: true, limits: [{ policy: "api", key: "{client}", counts: [401, 403] }] },
  ];
  const upstreams = ["http://127.0.0.1:9", "http://127.0.0.1:10"];
  const gate = { upstreams, hosts: ["api.example.com"], jwt: { jwks: { keys: [key] } }, routes };
  const { warnings } = await (await done("PUT", "/v1/gates/open?force=true", gate)).json();
  assert.match(warnings[0], /audience/);
  const byToken = { path: "/me", limits: [{ policy: "api", key: "{claim.sub}" }] };
  await done("PUT", "/v1/gates/strict?force=true", { ...gate, routes: [...routes, byToken], hosts: ["b.example.com"], jwt: { ...gate.jwt, audience: "shop" } });
  await page.goto(`${urls[0]}/console/gates`);
  const warned = (title) => page.locator("section", { has: page.getByRole("heading", { name: title }) }).locator(".warning").allTextContents();
  const expected = warnings.map((text) => `Warning: ${text}`);
  await shown("by {client}, counts only 401, 403");
  await shown(`go to ${upstreams.join(", ")} in turn`);
  assert.deepEqual([await warned("open"), await warned("strict"), await warned("Test a request")], [expected, [], []]);
  await page.getByLabel("Path").fill("/orders");
  await button("Explain").click();
  await shown("The client's address stands in for header.x-plan");
  await page.waitForLoadState();
  assert.deepEqual(await warned("Test a request"), expected);
  return page.url();
}

async function anOpenPageLearnsThatItsEndpointFails() {
  const account = "auth0|ann@example.com";
  const { id } = await (await done("POST", "/api/v1/app", { name: "<b>Ann</b>", uid: account })).json();
  const url = `http://127.0.0.1:${receiver.address().port}/webhooks`;
  await done("POST", `/api/v1/app/${id}/endpoint`, { url, retryScheduleSeconds: [3600] });
  await page.goto(`${urls[0]}/console/applications`);
  await button("Open portal of <b>Ann</b>").click();
  await page.getByRole("banner").getByText("<b>Ann</b>").waitFor();
  await link(url).click();
  await shown("Enabled");
  await done("POST", `/api/v1/app/${id}/msg`, { eventType: "order.paid", payload: { order: 17 } });
  await shown("Failing");
  await link("Failed").click();
  await page.getByRole("row", { name: /Retrying Next attempt .* 500/ }).waitFor();
  const endpoint = page.url().split("#")[0];
  await link("View message").click();
  await shown('"order": 17');
  await page.goto(`${urls[0]}/console/webhooks`);
  await page.getByRole("row", { name: account }).waitFor();
  return endpoint;
}

try {
  const overrides = await everyOverrideCanBeFoundAndSurvivesAChange();
  const warnings = await aGateShowsItsUpstreamsAndWarnings();
  const retries = await anOpenPageLearnsThatItsEndpointFails();
  const error = [`${urls[0]}/console/policy/none`, 404];
  await everybodyCanUse({ overrides, warnings, retries, failing: page.url(), error }, await page.context().cookies());
} finally {
  await browser.close();
  receiver.close();
  receiver.closeAllConnections();
}
