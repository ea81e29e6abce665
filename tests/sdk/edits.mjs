// Fills every field of every resource that a form or Svix's SDK can edit, saves it unchanged, and compares. Then it edits
// with forms that are stale, or that would lose something. See browser.mjs for the arguments.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { join } from "node:path";

import { browser, done, modules, urls, watch } from "./browser.mjs";

const { Svix } = createRequire(join(modules, "node_modules", "x.js"))("svix");
const svix = new Svix("none", { serverUrl: urls[0] });
const page = watch(await browser.newPage());
const button = (name) => page.getByRole("button", { name, exact: true });
const field = (label) => page.getByLabel(label, { exact: true });
const shown = (words) => page.getByText(words).first().waitFor();
const read = async (path) => ({ ...(await (await done("GET", path)).json()), updatedAt: 0 });
const { schemas } = (await read("/openapi.json")).components;

/** Fails if the API has a field that none of these bodies sets, so that a new field gets into this test. */
function expectAllFields(schema, bodies, ...others) {
  const set = new Set([...bodies.flatMap(Object.keys), ...others]);
  assert.deepEqual(Object.keys(schemas[schema].properties).filter((name) => !set.has(name)), [], schema);
}

async function unchangedBy(path, save) {
  const before = await read(path);
  await save();
  assert.deepEqual(await read(path), before, path);
}

async function save(words) {
  await button("Save").click();
  await shown(words);
}

async function picture(name) {
  if (process.env.PICTURES) await page.screenshot({ path: join(process.env.PICTURES, `${name}.png`), fullPage: true });
}

const rest = (limit, other) => ({
  on_unavailable: "allow",
  timeout_ms: 1_900,
  exempt: ["z*", " spaced ", "10.0.0.0/8", "two\nlines"],
  overrides: { eve: "deny", '"quoted"': "deny", vip: limit },
  plans: { pro: other, banned: "deny" },
});
const quota = { rate: "7/month", overage: 5 };
const policies = {
  bucket: { algorithm: "token_bucket", rate: "5/15min", burst: 9, escrow: "off", ban_ms: 900_000, ...rest({ rate: "9/s", burst: 3 }, { rate: "2/s", burst: 8 }) },
  window: { algorithm: "sliding_window", rate: "5/h", shadow: true, ...rest({ rate: "9/h" }, { rate: "7/h" }) },
  slots: { algorithm: "concurrency", limit: 4, ...rest({ limit: 9 }, { limit: 7 }) },
  closed: { algorithm: "calendar", default: "deny", plans: { other: quota } },
  quota: {
    ...{ algorithm: "calendar", rate: "0/month", overage: "unlimited", time_zone: "Asia/Tokyo" },
    ...{ notify_at: [80, 100], notify_below: 50, keep_periods: 12, ...rest(quota, quota) },
  },
};

async function policiesSurviveTheirForm() {
  expectAllFields("PolicyRequest", Object.values(policies), "name", "revision", "pending_shards", "warnings");
  for (const [name, policy] of Object.entries(policies)) {
    await done("PUT", `/v1/policies/${name}`, policy);
    await page.goto(`${urls[1]}/console/policy/${name}`);
    await unchangedBy(`/v1/policies/${name}`, () => save("The policy is saved"));
  }
}

async function aStaleFormKeepsBothEdits() {
  const path = "/v1/policies/bucket";
  await page.goto(`${urls[1]}/console/policy/bucket`);
  await field("Burst").fill("20");
  await field("Limit of plan 2").fill("4/s");
  await field("Denied keys").fill(`${await field("Denied keys").inputValue()}\nbob`);
  const before = await read(path);
  const theirs = { ...policies.bucket, rate: "6/s", overrides: { ...before.overrides, mallory: "deny" } };
  theirs.plans = { ...before.plans, pro: { rate: "2/s", burst: 30 } };
  await done("PUT", path, theirs);
  await unchangedBy(path, () => save('The key "mallory" is now denied'));
  await shown("rate is now 6/s");
  await picture("stale-form");
  await save("The policy is saved");
  const overrides = { ...theirs.overrides, bob: "deny" };
  const plans = { ...before.plans, pro: { rate: "4/s", burst: 30 } };
  assert.deepEqual({ ...(await read(path)), revision: 0 }, { ...before, rate: "6/s", burst: 20, overrides, plans, revision: 0 });
}

async function aFormThatTheBrowserGoesBackToUnblocksNobody() {
  const path = "/v1/policies/window";
  await page.goto(`${urls[1]}/console/policy/window`);
  await field("Denied keys").fill("ann");
  await save("The policy is saved");
  await done("PUT", path, { ...policies.window, overrides: { ann: "deny", bob: "deny" } });
  await page.goBack();
  await unchangedBy(path, () => save(/The policy is saved|somebody else/));
}

async function theConsoleAsksBeforeItLosesPeriods() {
  await page.goto(`${urls[1]}/console/policy/quota`);
  await field("Periods to keep").fill("3");
  await unchangedBy("/v1/policies/quota", () => save("closed periods beyond the latest 3"));
  await unchangedBy("/v1/policies/quota", () => Promise.all([page.waitForResponse(/policy\/quota$/), field("Periods to keep").press("Enter")]));
  await picture("lost-periods");
  assert.deepEqual(await page.locator(".notice button:visible").allTextContents(), ["Save anyway"]);
  await button("Save anyway").click();
  await shown("The policy is saved");
  assert.equal((await read("/v1/policies/quota")).keep_periods, 3);
}

async function aPlanMovesOnlyTheBillingDayOfItsQuotas() {
  await done("PUT", "/v1/limits/closed/ann", { plan: "other", anchor: "2026-01-03" });
  const assignments = async (policy) => (await read(`/v1/policies/${policy}/assignments`)).data;
  const before = await assignments("closed");
  await page.goto(`${urls[2]}/console/customer?key=ann`);
  await button("Assign plan").click();
  await field("Plan").selectOption("pro");
  await field("Billing anchor").fill("2026-01-20");
  await Promise.all([page.waitForURL(/done=assigned/), button("Assign").click()]);
  assert.deepEqual(await assignments("closed"), before);
  assert.deepEqual((await assignments("quota")).map(({ plan, anchor }) => [plan, Date.parse(anchor)]), [["pro", Date.parse("2026-01-20T00:00+09:00")]]);
}

const application = { name: "Shop", uid: "shop", throttleRate: 7, metadata: { a: "b" } };
const eventType = {
  ...{ name: "paid", description: "It is paid.", archived: false, deprecated: true, schemas: { 1: { type: "object" } } },
  ...{ validatePayloads: true, groupName: "orders", featureFlags: ["beta"] },
};
const endpoint = {
  ...{ url: "http://ann:secret@127.0.0.1:9/hooks?a=%20", description: " two\r\nlines ", uid: "full", throttleRate: 3, disabled: true },
  ...{ eventTypes: ["archived", "listed", "paid", "unknown"], channels: ["eu"], metadata: { a: "b" }, headers: { "x-own": "1" } },
  ...{ secret: `whsec_${"A".repeat(32)}`, ordering: "fifo_by_key", retryScheduleSeconds: [1, 2] },
};
const oauth = { tokenUrl: "http://127.0.0.1:9/token", clientId: "id", clientSecret: "secret", scopes: ["a", "b"], audience: "hooks", resource: "urn:hooks" };
const endpoints = [
  endpoint,
  { url: endpoint.url, uid: "archived", eventTypes: ["archived"] },
  { url: endpoint.url, uid: "groups", eventTypes: ["later.*", "user.*"] },
  { uid: "polled", polling: true },
  { url: "http://127.0.0.1:9/hooks", uid: "shaped", filter: { total: { $gte: 5 } }, template: { text: "paid" }, oauth },
  { url: "http://127.0.0.1:9/hooks", uid: "chat", preset: "slack" },
  { url: "http://127.0.0.1:9/hooks", uid: "moved", secondSignature: { provider: "stripe", secret: "former" } },
];
const pathOf = ({ uid }) => `/api/v1/app/shop/endpoint/${uid}`;

async function webhooksSurviveTheSdk() {
  expectAllFields("ApplicationIn", [application], "rateLimit");
  expectAllFields("EventTypeIn", [eventType], "featureFlag");
  expectAllFields("EndpointIn", endpoints, "rateLimit", "filterTypes", "version");
  await done("POST", "/api/v1/app", application);
  for (const one of [eventType, { name: "listed" }, { name: "archived", archived: true }]) await done("POST", "/api/v1/event-type", { description: "", ...one });
  for (const one of endpoints) await done("POST", "/api/v1/app/shop/endpoint", one);
  const operational = { url: endpoint.url, uid: "own", filterTypes: ["endpoint.created"], throttleRate: 2, retryScheduleSeconds: [3] };
  await done("POST", "/api/v1/operational-webhook/endpoint", operational);
  for (const [path, resource, ...ids] of [
    ["/api/v1/app/shop", svix.application, "shop"],
    ["/api/v1/event-type/paid", svix.eventType, "paid"],
    ["/api/v1/operational-webhook/endpoint/own", svix.operationalWebhook.endpoint, "own"],
    ...endpoints.map((one) => [pathOf(one), svix.endpoint, "shop", one.uid]),
  ]) {
    await unchangedBy(path, async () => resource.upsert(...ids, await resource.get(...ids)));
  }
  await done("PUT", "/api/v1/operational-webhook/endpoint/own", { url: endpoint.url });
  assert.equal((await read("/api/v1/operational-webhook/endpoint/own")).retryScheduleSeconds, null, "other clients replace");
}

async function endpointsSurviveTheirForm() {
  const { url } = await (await done("POST", "/api/v1/auth/app-portal-access/shop", {})).json();
  await page.goto(url, { waitUntil: "commit" });
  await shown("Add endpoint");
  const open = async (one) => page.goto(new URL(`/portal/endpoint/${(await read(pathOf(one))).id}/edit`, url).href);
  const submit = () => Promise.all([page.waitForURL(/done=changed/), button("Save").click()]);
  for (const one of endpoints) {
    await open(one);
    await unchangedBy(pathOf(one), submit);
  }
  for (const name of ["user.created", "user.profile.updated"]) await done("POST", "/api/v1/event-type", { name, description: "" });
  await open({ uid: "groups" });
  await page.getByRole("checkbox", { name: "user.profile.*" }).check();
  await picture("groups");
  await submit();
  assert.deepEqual((await read(pathOf({ uid: "groups" }))).eventTypes, ["later.*", "user.*", "user.profile.*"]);
  await open(endpoint);
  await picture("unlisted-types");
  await done("PATCH", pathOf(endpoint), { ordering: "fifo" });
  const before = await read(pathOf(endpoint));
  await page.getByRole("checkbox", { name: "unknown" }).uncheck();
  await submit();
  const eventTypes = ["archived", "listed", "paid"];
  assert.deepEqual(await read(pathOf(endpoint)), { ...before, eventTypes, filterTypes: eventTypes });
}

const failures = [];
for (const step of [
  policiesSurviveTheirForm,
  aStaleFormKeepsBothEdits,
  aFormThatTheBrowserGoesBackToUnblocksNobody,
  theConsoleAsksBeforeItLosesPeriods,
  aPlanMovesOnlyTheBillingDayOfItsQuotas,
  webhooksSurviveTheSdk,
  endpointsSurviveTheirForm,
]) {
  await step().catch((error) => failures.push(`${step.name}: ${error.stack}`));
}
await browser.close();
assert.ok(failures.length === 0, failures.join("\n\n"));
