// Signs in to the console in Chromium with a token that has the rights cluster and limits, and makes a check from
// /docs. See browser.mjs for the arguments.

import assert from "node:assert/strict";

import { browser, everybodyCanUse, urls, watch } from "./browser.mjs";

try {
  const page = watch(await browser.newPage());
  await page.goto(urls[0]);
  await page.getByLabel("Token").fill("the-secret-of-operator");
  await page.getByRole("button", { name: "Sign in" }).click();
  await page.getByRole("button", { name: "Sign out" }).waitFor();
  const pages = await page.getByRole("navigation").getByRole("link").allTextContents();
  assert.deepEqual(pages, ["Overview", "Traffic", "Policies", "Customers", "Cluster", "Audit log", "API reference"]);
  await everybodyCanUse({ "console-sign-in": [page.url(), 401] });

  // The viewer computes for seconds.
  page.setDefaultTimeout(300_000);
  await page.getByRole("link", { name: "API reference" }).click();
  await page.getByLabel("A token").fill("the-secret-of-service");
  await page.getByRole("button", { name: "Open" }).click();
  const check = page.locator("#operations-limits-check");
  await check.locator(".opblock-summary-control").click();
  await check.getByRole("button", { name: "Execute" }).click();
  assert.match(await check.locator(".live-responses-table").textContent(), /"allowed": true.*"remaining": 9/s);
  if (process.env.PICTURES) await page.screenshot({ path: `${process.env.PICTURES}/reference.png`, fullPage: true, clip: { x: 0, y: 0, width: 1280, height: 2000 } });
} finally {
  await browser.close();
}
