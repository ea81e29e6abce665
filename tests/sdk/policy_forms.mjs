// Presses each button of a policy's forms on a stale page, and twice, and compares its notice with the API. See
// browser.mjs for the arguments.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";

import { browser, call, done, everybodyCanUse, urls, watch } from "./browser.mjs";

const page = watch(await browser.newPage());
page.setDefaultTimeout(20_000);
const button = (name) => page.getByRole("button", { name, exact: true });
const field = (label) => page.getByLabel(label, { exact: true });
const alerted = (words) => page.getByRole("alert").filter({ hasText: words }).waitFor();
const noticed = (words) => page.getByRole("status").filter({ hasText: words }).waitFor();
const read = async (name) => (await done("GET", `/v1/policies/${name}`)).json();
const put = (name, policy) => done("PUT", `/v1/policies/${name}?force=true`, policy);
const [SAVED, CREATED] = ["The policy is saved", "The policy is created"];

async function fill(fields) {
  for (const [label, value] of Object.entries(fields)) await field(label).fill(value);
}

async function edit(name, fields = {}) {
  await page.goto(`${urls[0]}/console/policy/${name}`);
  await fill(fields);
}

async function create(fields, algorithm = "Token bucket") {
  await page.goto(`${urls[0]}/console/policies/new`);
  await page.getByRole("radio", { name: algorithm }).check();
  await page.getByText("Exceptions and outages").click();
  await fill(fields);
}

let probes = 0;
/** Returns the number of writes to other policies so far. All policies take their revisions from one sequence. */
async function writes() {
  return (await (await put("probe", { rate: `${++probes}/s` })).json()).revision - probes;
}

/** Sends what a button submits to two nodes at once and then again, and at last presses it twice on the page, which is stale by then. */
async function pressRepeatedly(name, words, expectedWrites = 1) {
  const before = await writes();
  const [path, fields] = await button(name).evaluate((pressed) => [
    new URL(pressed.hasAttribute("formaction") ? pressed.formAction : pressed.form.action).pathname,
    [...new FormData(pressed.form, pressed)],
  ]);
  const send = async (url) => (await fetch(url + path, { method: "POST", body: new URLSearchParams(fields) })).text();
  for (const text of [...(await Promise.all([send(urls[0]), send(urls[1])])), await send(urls[2])]) {
    assert.ok(text.includes(words) && !text.includes('class="notice bad"'), `${name}: ${text}`);
  }
  await button(name).evaluate((pressed) => [pressed.click(), pressed.click()]);
  await noticed(words);
  assert.equal((await writes()) - before, expectedWrites, name);
}

/** Presses a button, and expects an alert and no write. Returns the alert's text. */
async function pressInVain(name, words) {
  const before = await writes();
  await button(name).click();
  await alerted(words);
  assert.equal(await writes(), before, String(words));
  const text = await page.getByRole("alert").filter({ hasText: words }).innerText();
  assert.doesNotMatch(text, /force|[a-z]_[a-z]|(plans|overrides|exempt)\[/);
  return text;
}

async function picture(name) {
  if (process.env.PICTURES) await page.screenshot({ path: `${process.env.PICTURES}/${name}.png`, fullPage: true });
}

async function eachButtonActsOnce() {
  await create({ Name: " twice\t", Rate: " 5/s ", "Exempt keys": " 10.0.0.0/8 \n" });
  await pressRepeatedly("Create policy", CREATED);
  assert.deepEqual([(await read("twice")).rate, (await read("twice")).exempt], ["5/s", ["10.0.0.0/8"]]);
  await edit("twice", { Rate: "7 per minute" });
  await pressRepeatedly("Preview on the last hour", "no checks in the last hour", 0);
  await pressRepeatedly("Save", SAVED);
  assert.equal((await read("twice")).rate, "7/min");
}

async function staleButtonsLoseNobodysEdit() {
  await create({ Name: "stale", Rate: "5/s" });
  await put("stale", { rate: "6/s" });
  await pressInVain("Create policy", "exists already");
  for (const [name, seconds] of [["Preview on the last hour", 10], ["Save", 20]]) {
    await edit("stale", { Rate: `${seconds}/s` });
    await put("stale", { rate: "6/s", ban_ms: seconds * 1_000 });
    await pressInVain(name, `Ban is now ${seconds} seconds`);
    await button("Save").click();
    await noticed(SAVED);
    assert.deepEqual([(await read("stale")).rate, (await read("stale")).ban_ms], [`${seconds}/s`, seconds * 1_000]);
    await put("stale", { rate: "6/s" });
  }
  await edit("stale", { Rate: "9/s" });
  await done("DELETE", "/v1/policies/stale");
  await pressInVain("Save", /policy/);
  assert.equal((await call("GET", "/v1/policies/stale")).status, 404);
}

async function enterSaves() {
  await put("enter", { rate: "5/s" });
  await edit("enter", { Rate: "6/s" });
  await field("Rate").press("Enter");
  await noticed(SAVED);
  assert.equal((await read("enter")).rate, "6/s");
}

async function aKeysOwnLimitIsLostOnlyAfterAQuestion() {
  const overrides = { vip: { rate: "50/s", burst: 75 }, gold: { rate: "9/s", burst: 9 } };
  await put("own", { rate: "5/s", overrides });
  await edit("own", { "Exempt keys": "v*" });
  await pressInVain("Save", /"vip" has its own limit of 50\/s.*exempt/);
  await edit("own");
  await page.getByRole("radio", { name: "Sliding window" }).check();
  assert.doesNotMatch(await pressInVain("Save", /"vip" has its own limit of 50\/s, burst 75.*becomes 50\/s/), /gold/);
  await edit("own", { "Denied keys": "vip\nbob" });
  await pressInVain("Save", /"vip" has its own limit.*deletes/);
  await picture("own-limit");
  // The confirmation is only for what was asked.
  await put("own", { rate: "5/s", overrides: { ...overrides, bob: { rate: "8/s" } } });
  await pressInVain("Save anyway", /"bob" has its own limit of 8\/s/);
  await pressRepeatedly("Save anyway", SAVED);
  assert.deepEqual((await read("own")).overrides, { ...overrides, vip: "deny", bob: "deny" });
}

async function aPlanIsRemovedOnlyAfterAQuestion() {
  // No key is assigned to the plan: only a check names it, and later a gate.
  await put("named", { algorithm: "concurrency", limit: 1, plans: { pro: { limit: 9 } } });
  await done("POST", "/v1/limits/check", { request_id: "1", lease_ms: 1_000, checks: [{ policy: "named", key: "ann", plan: "pro", reserve: true }] });
  await edit("named", { "Name of plan 1": "premium" });
  await pressInVain("Save", "removes or renames pro");
  const routes = [{ path: "/**", limits: [{ policy: "named", key: "{client}", plan: "pro" }] }];
  const upstream = createServer((_, response) => response.end()).unref();
  await once(upstream.listen(0, "127.0.0.1"), "listening");
  await done("PUT", "/v1/gates/shop", { upstream: `http://127.0.0.1:${upstream.address().port}`, routes });
  await pressInVain("Save anyway", 'In the gate "shop"');
  await picture("named-plan");
  await pressRepeatedly("Save anyway", SAVED);
  assert.deepEqual(Object.keys((await read("named")).plans), ["premium"]);
  await page.getByText('Warning: in the gate "shop"').waitFor();
  assert.doesNotMatch(await page.locator("main").innerText(), /Every check/);
}

async function aHazardOfANewPolicyCanBeConfirmed() {
  await put("again", { algorithm: "calendar", rate: "5/month" });
  await done("POST", "/v1/limits/again/ann/credits", { id: "pi_1", amount: 5 });
  await done("DELETE", "/v1/policies/again");
  await create({ Name: "again", Rate: "5/s", "Denied keys": "eve" });
  await pressInVain("Create policy", "starts empty");
  await field("Denied keys").fill("bot-*");
  await pressInVain("Create anyway", "no patterns");
  await picture("create-anyway");
  await pressRepeatedly("Create anyway", CREATED);
  assert.deepEqual((await read("again")).overrides, { "bot-*": "deny" });
}

async function mistakesAreNamedByTheirLabels() {
  const plan = (limit) => ({ "Name of plan 1": "pro", "Limit of plan 1": limit });
  for (const [algorithm, fields, words] of [
    ["Token bucket", { Rate: "often" }, 'Rate: "often"'],
    ["Token bucket", { Rate: "5/s", Burst: "0" }, "Denied keys"],
    ["Token bucket", { Rate: "5/s", ...plan("5/s"), "Burst of plan 1": "x" }, 'Burst of the plan "pro" must be'],
    ["Token bucket", { Rate: "5/s", "Exempt keys": "x".repeat(2_000) }, "Exempt keys: a key"],
    ["Token bucket", { Rate: "5/s", "Denied keys": "x".repeat(2_000) }, "Denied keys, at"],
    ["Sliding window", { Rate: "5/s", ...plan("5/h") }, 'Limit of the plan "pro" must have the same window'],
    ["Calendar quota", { Rate: "5/day", "Time zone": "Mars" }, "Time zone must be"],
    ["Calendar quota", { Rate: "5/day", "Notify at": "80,\t200" }, /^\s*Notify at must be[^.]*200\.\s*$/],
    ["Calendar quota", { Rate: "5/day", "Low credits": "5", "Periods to keep": "0" }, "Periods to keep can't be 0"],
    ["Concurrency", {}, "Concurrent requests is required"],
  ]) {
    await create({ Name: "wrong", ...fields }, algorithm);
    await pressInVain("Create policy", words);
    for (const [label, value] of Object.entries(fields)) assert.equal(await field(label).inputValue(), value);
  }
  await put("quota", { algorithm: "calendar", rate: "5/day" });
  await edit("quota", { "Low credits": "few" });
  await pressInVain("Save", "Low credits must be");
  await field("Low credits").fill("5");
  await button("Save").click();
  await page.getByText("“Low credits” tells nobody").waitFor();
}

async function aPastedKeyIsFound() {
  await put("pasted", { rate: "5/d", timeout_ms: 2_000 });
  await done("POST", "/v1/limits/check", { checks: [{ policy: "pasted", key: "ann" }] });
  await edit("pasted");
  await page.getByRole("searchbox", { name: "Usage of a key" }).fill(" ann ");
  await page.keyboard.press("Enter");
  await page.getByText("4 of 5 tokens left").waitFor();
  await everybodyCanUse({ "policy-form": page.url() });
}

const failures = [];
for (const step of [
  eachButtonActsOnce,
  staleButtonsLoseNobodysEdit,
  enterSaves,
  aKeysOwnLimitIsLostOnlyAfterAQuestion,
  aPlanIsRemovedOnlyAfterAQuestion,
  aHazardOfANewPolicyCanBeConfirmed,
  mistakesAreNamedByTheirLabels,
  aPastedKeyIsFound,
]) {
  await step().catch((error) => failures.push(`${step.name}: ${error.stack.slice(0, 1_500)}`));
}
await browser.close();
assert.ok(failures.length === 0, failures.join("\n\n"));
