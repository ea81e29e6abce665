// Opens each live page, and takes away its token or its node. See shared.mjs.

/* global document, getComputedStyle */

import assert from "node:assert/strict";

import { browser, urls } from "../browser.mjs";
import { api, open, picture, pids, portalToken, signIn } from "./shared.mjs";

const notice = (page) => page.getByRole("alert").filter({ hasText: /No update since \d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC/ });

async function assertStale(page, reason) {
  await notice(page).filter({ hasText: reason }).waitFor();
  await page.waitForFunction(() => [...document.querySelectorAll("[hx-get]")].every((part) => getComputedStyle(part).filter === "grayscale(1)"));
  assert.equal(await page.locator("[hx-get] .notice.good:visible").count(), 0, page.url());
}

async function assertLive(page) {
  await page.waitForFunction(() => !document.querySelector("[data-stale]"));
  assert.equal(await notice(page).count(), 0, page.url());
}

const all = (pages, check, ...more) => Promise.all(pages.map((page) => check(page, ...more)));

try {
  await api("POST", "/api/v1/app", { name: "Ann", uid: "ann" });
  const endpoint = await api("POST", "/api/v1/app/ann/endpoint", { url: "http://127.0.0.1:9/" });
  const context = await browser.newContext();
  context.setDefaultTimeout(60_000);
  await signIn(context);

  // The menu finds the live pages, so that none is forgotten.
  const first = await open(context, `${urls[0]}/console`);
  const live = [];
  for (const path of await first.locator("nav a[href^='/console']").evaluateAll((links) => links.map((link) => link.pathname))) {
    const page = await open(context, urls[0] + path);
    if (await page.locator("[hx-get]").count()) live.push(page);
    else await page.close();
  }
  await first.close();
  assert.ok(live.length >= 4, `${live.length} pages are live`);
  const openPortal = async (page, token) => {
    await page.goto(`${urls[0]}/portal#${token}`, { waitUntil: "commit" });
    await page.locator(`a[href$="${endpoint.id}"]`).click();
    await page.getByText("Signing secret", { exact: true }).waitFor();
  };
  const [portal, token] = [await context.newPage(), await portalToken("ann")];
  await openPortal(portal, token);

  await signIn(context, "the-secret-of-expired");
  await api("POST", "/api/v1/auth/logout", undefined, token);
  await Promise.all([all(live, assertStale, "The token has expired"), assertStale(portal, "This link is no longer valid")]);
  await signIn(context);
  await openPortal(await context.newPage(), await portalToken("ann"));
  live.push(portal);
  await all(live, assertLive);

  process.kill(pids[0], "SIGSTOP");
  await all(live, assertStale, "doesn't answer").finally(() => process.kill(pids[0], "SIGCONT"));
  await all(live, assertLive);

  process.kill(pids[0], "SIGKILL");
  await all(live, assertStale, "doesn't answer");
  for (const [at, page] of live.entries()) await picture(page, `stale-${at}`);
} finally {
  await browser.close();
}
