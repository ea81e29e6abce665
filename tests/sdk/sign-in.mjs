// Signs in to the console in Chromium with a token that has the rights cluster and limits. See browser.mjs for the
// arguments.

import assert from "node:assert/strict";

import { browser, everybodyCanUse, urls, watch } from "./browser.mjs";

try {
  const page = watch(await browser.newPage());
  await page.goto(urls[0]);
  await page.getByLabel("Token").fill("the-secret-of-operator");
  await page.getByRole("button", { name: "Sign in" }).click();
  await page.getByRole("button", { name: "Sign out" }).waitFor();
  const pages = await page.getByRole("navigation").getByRole("link").allTextContents();
  assert.deepEqual(pages, ["Overview", "Traffic", "Policies", "Customers", "Cluster", "Audit log"]);
  await everybodyCanUse({ "console-sign-in": [page.url(), 401] });
} finally {
  await browser.close();
}
