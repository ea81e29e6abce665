// Signs in, and presses the buttons for bans, plans and idempotency keys: with a mistake, on a page that has gone stale,
// twice, and without a majority. See shared.mjs.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { browser, urls } from "../browser.mjs";
import { api, button, call, open, picture, pids, portalToken } from "./shared.mjs";

const context = await browser.newContext();
const consolePage = (path) => open(context, `${urls[0]}/console${path}`);
const dialog = (page) => page.locator(".dialog:popover-open");
const says = (root, role, text) => root.getByRole(role).filter({ hasText: text }).waitFor();

/** Presses a button, and sends its request once more, as the second click of a double click can. */
async function pressTwice(page, root, name) {
  const [request] = await Promise.all([page.waitForRequest((it) => it.method() === "POST"), button(root, name).dblclick()]);
  const headers = { "content-type": "application/x-www-form-urlencoded" };
  const again = await context.request.post(request.url(), { data: request.postData(), headers, maxRedirects: 0 });
  assert.equal(again.status(), 303, `${name}: ${await again.text()}`);
}

const stateOf = async (key) => (await (await call("GET", `/v1/idempotency/ann/${key}`)).json()).state;

async function leaveIndeterminate(key) {
  await api("POST", "/v1/idempotency/begin", { account: "ann", key, fingerprint: "f", lease_ms: 100 });
  while ((await stateOf(key)) !== "indeterminate") await sleep(100);
}

async function signingIn() {
  const page = await consolePage("/bans?q=ann");
  await page.getByLabel("Token").fill("a-wrong-token");
  await button(page, "Sign in").click();
  await says(page, "alert", "The token is wrong");
  await page.getByLabel("Token").fill(` ${process.env.ADMIN} `);
  await button(page, "Sign in").click();
  await page.waitForURL(`${urls[0]}/console/bans?q=ann`);
  const form = { token: process.env.ADMIN, next: "//other.example/console/" };
  assert.equal((await context.request.post(`${urls[0]}/console/session`, { form, maxRedirects: 0 })).headers().location, "/console");

  const portal = await context.newPage();
  for (const name of ["ann", "bob"]) {
    await api("POST", "/api/v1/app", { name: `Shop of ${name}`, uid: name });
    await portal.goto(`${urls[0]}/portal#${await portalToken(name)}`, { waitUntil: "commit" });
    await portal.getByText(`Shop of ${name}`).waitFor();
  }
  return portal;
}

async function bans() {
  await api("PUT", "/v1/policies/login", { rate: "5/day" });
  const isBanned = async () => (await api("GET", "/v1/bans")).data.some(({ key }) => key === "ann");
  const page = await consolePage("/bans");
  await button(page, "Ban a key").click();
  await page.getByLabel("Key, exactly").fill(" ann ");
  await page.getByLabel("Duration").fill("soon");
  await button(dialog(page), "Ban").click();
  await says(dialog(page), "alert", "A ban lasts from");
  await picture(page, "refused-ban");
  await page.getByLabel("Duration").fill("2h ");
  await pressTwice(page, dialog(page), "Ban");
  await page.getByText("The key is banned").waitFor();
  assert.ok(await isBanned());

  const stale = await consolePage("/bans");
  await button(page, "Lift ban").first().click();
  await pressTwice(page, dialog(page), "Lift ban");
  await says(page, "status", /ban is lifted|isn't banned now/);
  assert.ok(!(await isBanned()));
  await api("POST", "/v1/limits/check", { checks: [{ policy: "login", key: "ann", cost: 3 }] });
  await button(stale, "Lift ban").first().click();
  await button(dialog(stale), "Lift ban").click();
  await says(stale, "status", "isn't banned now");
  assert.equal((await api("GET", "/v1/limits/login/ann")).used, 3);
  await stale.reload();
  assert.equal(await stale.getByRole("status").count(), 0);

  await button(stale, "Ban a key").click();
  await stale.getByLabel("Key, exactly").fill("ann");
  await stale.getByLabel("Duration").fill("2h");
  await api("PUT", "/v1/policies/login", { rate: "5/day", exempt: ["ann"] });
  await button(dialog(stale), "Ban").click();
  await says(dialog(stale), "alert", "exempt");
  assert.ok(!(await isBanned()));
}

async function plans() {
  const policy = { rate: "10/day", plans: { pro: { rate: "100/day" }, max: { rate: "900/day" } } };
  await api("PUT", "/v1/policies/calls", policy);
  await api("POST", "/v1/limits/check", { checks: [{ policy: "calls", key: "bob", cost: 3 }] });
  const page = await consolePage("/customer?key=bob");
  await api("PUT", "/v1/policies/calls", { ...policy, plans: { pro: policy.plans.pro }, overrides: { bob: { rate: "7/day" } } });
  await button(page, "Assign plan").click();
  await dialog(page).getByLabel("Plan", { exact: true }).selectOption("max");
  await button(dialog(page), "Assign").click();
  await says(dialog(page), "alert", "has this plan");
  await dialog(page).getByLabel("Plan", { exact: true }).selectOption("pro");
  await pressTwice(page, dialog(page), "Assign");
  await says(page, "status", /^The assignment is saved.$/);
  const { warnings } = await api("POST", "/v1/policies/calls/assignments", { assignments: [{ key: "bob", plan: "pro" }] });
  await page.getByText(warnings[0]).waitFor();

  await api("POST", "/v1/limits/check", { checks: [{ policy: "calls", key: "bob", cost: 3 }] });
  await page.reload();
  await button(page, "Reset usage").click();
  await pressTwice(page, dialog(page), "Reset");
  await says(page, "status", "The usage is reset");
  assert.equal((await api("GET", "/v1/limits/calls/bob")).used, 0);

  // A reset can't tell its repetition from a new one, so after a lost answer its form sends nothing more.
  await api("POST", "/v1/limits/check", { checks: [{ policy: "calls", key: "bob", cost: 3 }] });
  await page.reload();
  await page.route(/\/fill$/, (route) => route.fulfill({ status: 502, json: { message: "Bad gateway" } }), { times: 1 });
  await button(page, "Reset usage").click();
  await button(dialog(page), "Reset").click();
  await says(dialog(page), "alert", "may or may not be done. Reload the page");
  assert.equal(await dialog(page).locator("form").getAttribute("aria-busy"), "true");
}

async function keys() {
  await leaveIndeterminate("paid");
  const [page, stale] = [await consolePage("/key?account=ann&key=paid"), await consolePage("/keys")];
  await button(page, "Mark completed").click();
  await page.getByLabel("Status code").fill("2000");
  await page.getByLabel("Body").fill('{"charge": 7}');
  await button(page, "Complete key").click();
  await says(dialog(page), "alert", /^The status code must be/);
  await page.getByLabel("Status code").fill(" 201");
  await pressTwice(page, page, "Complete key");
  await says(page, "status", "The key is completed");
  assert.equal((await api("GET", "/v1/idempotency/ann/paid")).response.body, '{"charge": 7}');
  await button(stale, "Release").click();
  await button(stale, "Release key").click();
  await says(dialog(stale), "alert", "was not released");
  assert.equal(await stateOf("paid"), "completed");

  await leaveIndeterminate("lost");
  await Promise.all([page.reload(), stale.reload()]);
  await button(page, "Release").click();
  await pressTwice(page, page, "Release key");
  await says(page, "status", "The key is released");
  assert.equal(await stateOf("lost"), undefined);
  // The retry has run, and its outcome is unknown too.
  await leaveIndeterminate("lost");
  await button(stale, "Release").click();
  await button(stale, "Release key").click();
  await says(dialog(stale), "alert", "another request has used it");
  assert.equal(await stateOf("lost"), "indeterminate");
}

async function outages(portal) {
  await portal.getByRole("link", { name: "Add endpoint" }).first().click();
  await portal.getByLabel("Endpoint URL").fill("http://127.0.0.1:9/typed");
  const policy = await consolePage("/policy/calls");
  await policy.getByLabel("Rate", { exact: true }).fill("11/day");
  const assertKept = async (reason) => {
    for (const page of [portal, policy]) await button(page, "Save").click();
    for (const page of [portal, policy]) await says(page, "alert", reason);
    assert.equal(await portal.getByLabel("Endpoint URL").inputValue(), "http://127.0.0.1:9/typed");
    assert.equal(await policy.getByLabel("Rate", { exact: true }).inputValue(), "11/day");
  };
  const cookies = await context.cookies();
  await context.clearCookies();
  await assertKept(/signed out|no longer valid/);
  await context.addCookies(cookies);
  for (const pid of pids.slice(1)) process.kill(pid, "SIGKILL");
  await assertKept(/^(The service can't do this right now|There was no answer)/);
  await (await consolePage("/limits")).getByText("lack those of nodes 2, 3").waitFor();
  await picture(portal, "no-majority");
  process.kill(pids[0], "SIGKILL");
  await assertKept("There was no answer, so");
}

try {
  const portal = await signingIn();
  await bans();
  await plans();
  await keys();
  await outages(portal);
} finally {
  await browser.close();
}
