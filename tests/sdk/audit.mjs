// Reads the audit log in Chromium, and looks at a node that is awaited. See browser.mjs for the arguments.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";

import { browser, call, done, everybodyCanUse, urls, watch } from "./browser.mjs";

// It stands for a receiver, and for a node that doesn't answer.
const silent = createServer((socket) => socket.destroy());
await once(silent.listen(0, "127.0.0.1"), "listening");
const address = `127.0.0.1:${silent.address().port}`;

const page = watch(await browser.newPage());
const link = (name) => page.getByRole("link", { name, exact: true });
const button = (name) => page.getByRole("button", { name, exact: true });
const shown = (words) => page.getByText(words).first().waitFor();

/** Waits for a row of the audit log. A busy node may replicate an event after it has answered. */
async function logged(name) {
  do await page.goto(`${urls[0]}/console/audit`);
  while ((await page.getByRole("row", { name }).count()) === 0);
}

async function whatPeopleDidIsShownAsText() {
  for (let n = 0; n < 55; n++) await done("PUT", `/v1/policies/p${n}`, { rate: "5/s" });
  await call("PUT", "/v1/policies/api", { rate: "often" });
  const key = "<img src=x onerror=alert(1)>\u202e\u001b[2J";
  await fetch(`${urls[0]}/console/policy/p0/fill`, { method: "POST", body: new URLSearchParams({ key }) });
  await done("POST", "/api/v1/app", { name: "Ann", uid: "ann" });
  await done("POST", "/api/v1/app/ann/endpoint", { url: `http://${address}/webhooks` });
  await page.goto(`${urls[0]}/console/applications`);
  await button("Open portal of Ann").click();
  await link(`http://${address}/webhooks`).click();
  await shown("Signing secret");

  await logged(/Without a token 127.0.0.1 Creates or replaces a policy. Policy api PUT \/v1\/policies\/api Refused, 400/);
  await logged(String.raw`Key <img src=x onerror=alert(1)>\u{202e}\u{1b}[2J`);
  await logged(/Opens a customer's portal. Application app_\w+ Link \w+ POST \/console\/webhooks\/open Done/);
  await logged(/Customer Account ann Link \w+ 127.0.0.1 Shows an endpoint with its secret. Endpoint ep_\w+ GET \/portal\/endpoint\/ep_\w+ Done/);
  assert.equal(await page.locator("main img").count(), 0);
  // The console has named the application by its id, and the API by its uid.
  await page.getByRole("searchbox").fill("ann");
  await button("Search").click();
  await page.waitForURL(/q=ann/);
  for (const name of ["Opens a customer's portal", "Creates an endpoint"]) await page.getByRole("row", { name }).waitFor();
  assert.equal(await page.getByRole("row", { name: "/v1/policies" }).count(), 0);
  await page.goto(`${urls[0]}/console/audit`);
  await link("Cluster").last().click();
  await page.waitForURL(/section=cluster/);
  await link("Older events").click();
  await page.waitForURL(/section=cluster&before=/);
  await page.getByRole("row", { name: "PUT /v1/policies/p" }).first().waitFor();
  assert.equal(await link("Older events").count(), 0);
  await link("Forbidden").click();
  await shown("No events");
}

async function zonesAndAwaitedNodesAreShown() {
  await done("POST", "/v1/cluster/nodes/2/join", { peer_address: address });
  await page.goto(`${urls[0]}/console/cluster`);
  await shown(`Node 2 is awaited at ${address}`);
  await page.getByRole("cell", { name: "west-1" }).waitFor();
}

try {
  await whatPeopleDidIsShownAsText();
  await zonesAndAwaitedNodesAreShown();
  await everybodyCanUse({ audit: `${urls[0]}/console/audit`, awaited: page.url() });
} finally {
  await browser.close();
  silent.close();
}
