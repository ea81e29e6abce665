// A customer tries a filter, a template and OAuth in Chromium before saving them. See browser.mjs for the arguments.

import assert from "node:assert/strict";
import { join } from "node:path";

import { browser, done, everybodyCanUse, urls, watch } from "./browser.mjs";

const page = watch(await browser.newPage());
const stored = async () => (await (await done("GET", "/api/v1/app/plant/endpoint")).json()).data;
const press = (name) => page.getByRole("button", { name }).click();
const fill = (label, text) => page.getByLabel(label, { exact: true }).fill(text);

try {
  await done("POST", "/api/v1/app", { name: "Plant", uid: "plant" });
  for (const payload of [{ severity: 1 }, { severity: 4, site: "<img src=x>" }]) await done("POST", "/api/v1/app/plant/msg", { eventType: "alarm", payload });
  const { token } = await (await done("POST", "/api/v1/auth/app-portal-access/plant", {})).json();
  await page.goto(`${urls[0]}/portal#${token}`);
  await page.getByRole("link", { name: "Add endpoint" }).first().click();
  for (const part of ["Filter by payload", "Send another body", "Authenticate with OAuth 2"]) await page.getByText(part).click();
  await fill("Filter", '{"severity": {"$regex": 3}}');
  await fill("Template", '{\n  "text": "Alarm at {payload.site}",\n  "limit": 12345678901234567890\n}');
  await fill("Token URL", "http://127.0.0.1:9/token");
  await fill("Client ID", "plant");
  await fill("Client secret", "the-secret");
  await press("Preview");
  await page.getByText("unknown operator $regex").waitFor();
  await fill("Filter", '{"severity": {"$gte": 3}}');
  await page.getByLabel("Chat message").selectOption("Slack");
  await press("Preview");
  await page.getByText("It can't stand beside a chat message; remove one of them").waitFor();
  const summary = await page.getByRole("alert").getByRole("link", { name: "Template" }).boundingBox();
  assert.ok(summary.y >= 0 && summary.y < page.viewportSize().height, "the error is on the screen");
  await page.getByLabel("Chat message").selectOption("");
  await fill("Messages per second", "7");
  await press("Preview");
  await page.getByText('"text": "Alarm at <img src=x>"').waitFor();
  assert.deepEqual(await page.locator("#preview .badge").allTextContents(), ["Would be sent", "Filtered out"]);
  assert.deepEqual([await stored(), await page.locator("main img").count()], [[], 0]);
  if (process.env.PICTURES) await page.screenshot({ path: join(process.env.PICTURES, "portal-preview.png"), fullPage: true });

  await fill("Endpoint URL", "http://127.0.0.1:9/hook");
  await page.getByLabel("Endpoint URL").press("Enter");
  await page.getByText("All events that match its filter").waitFor();
  await page.getByRole("link", { name: "Edit" }).click();
  const [{ id, filter, oauth, throttleRate }] = await stored();
  assert.deepEqual([filter, oauth.clientId, throttleRate], [{ severity: { $gte: 3 } }, "plant", 7]);
  assert.match(await page.getByLabel("Template").inputValue(), /12345678901234567890/);
  assert.doesNotMatch(await page.content(), /the-secret/);
  await everybodyCanUse({ "portal-options": page.url() }, await page.context().cookies());

  // An endpoint with channels gets only their messages.
  await done("PATCH", `/api/v1/app/plant/endpoint/${id}`, { channels: ["a", "b"] });
  for (const channels of [["a", "b"], ["b"], ["c"]]) await done("POST", "/api/v1/app/plant/msg", { eventType: "alarm", channels, payload: { severity: channels.length + 1 } });
  await press("Preview");
  await page.locator("#preview").waitFor();
  assert.deepEqual(await page.locator("#preview .badge").allTextContents(), ["Filtered out", "Would be sent"]);

  // A save changes only what the person has changed, and another origin needs the secret.
  await done("PATCH", `/api/v1/app/plant/endpoint/${id}`, { template: { other: 1 } });
  await fill("Filter", "");
  await fill("Endpoint URL", "http://127.0.0.1:10/hook");
  await press("Save");
  await page.getByText("is needed for a new client").waitFor();
  await fill("Client secret", "the-secret");
  await press("Save");
  await page.getByRole("link", { name: "Edit" }).waitFor();
  assert.deepEqual((await stored()).map((it) => [it.filter, it.template, it.url]), [[undefined, { other: 1 }, "http://127.0.0.1:10/hook"]]);
} finally {
  await browser.close();
}
