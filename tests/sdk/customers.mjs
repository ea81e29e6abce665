// Sells a plan in Chromium: it creates policies of all kinds, finds a customer by name, assigns the plan, and sees the
// usage in the console and in the portal. See browser.mjs for the arguments.

import assert from "node:assert/strict";

import { browser, call, done, everybodyCanUse, urls, watch } from "./browser.mjs";

const page = watch(await browser.newPage());
const link = (name) => page.getByRole("link", { name, exact: true }).first();
const button = (name) => page.getByRole("button", { name, exact: true });
const shown = (words) => page.getByText(words).first().waitFor();
const meter = (policy) => page.locator(".meter", { has: page.getByRole("heading", { name: policy, exact: true }) });
const read = async (path) => await (await done("GET", path)).json();
const ann = "auth0|<b>ann&x=1";
const usage = (policy) => read(`/v1/limits/${policy}/${encodeURIComponent(ann)}`);

/** Fills the form of a policy. `fields` has the values by their labels. */
async function create(name, algorithm, fields) {
  await page.goto(`${urls[0]}/console/policies`);
  await link("Create policy").click();
  await page.getByRole("radio", { name: algorithm }).check();
  for (const [label, value] of Object.entries({ Name: name, ...fields })) {
    const field = page.getByLabel(label, { exact: true });
    await (label === "Keys without a plan" ? field.selectOption(value) : field.fill(value));
  }
  await button("Create policy").click();
}

async function policiesOfAllKindsAreCreatedAndSurviveTheirForm() {
  const pro = (limit) => ({ "Name of plan 1": "pro", "Limit of plan 1": limit });
  const kinds = [
    ["rate", "Token bucket", { Rate: "5/d", Burst: "7", ...pro("50/d"), "Burst of plan 1": "500" }],
    ["login", "Sliding window", { Rate: "5/h" }],
    ["monthly", "Calendar quota", { Rate: "100/month", "Time zone": "Europe/Berlin", "Notify at": "80, 100", ...pro("100000/month") }],
    ["exports", "Concurrency", { "Keys without a plan": "deny", ...pro("5"), "Name of plan 2": "banned", "Limit of plan 2": "deny" }],
  ];
  const expected = {
    rate: { algorithm: "token_bucket", rate: "5/d", burst: 7, plans: { pro: { rate: "50/d", burst: 500 } } },
    login: { algorithm: "sliding_window", rate: "5/h", plans: undefined },
    monthly: { algorithm: "calendar", rate: "100/month", time_zone: "Europe/Berlin", notify_at: [80, 100], plans: { pro: { rate: "100000/month" } } },
    exports: { algorithm: "concurrency", default: "deny", limit: undefined, plans: { pro: { limit: 5 }, banned: "deny" } },
  };
  for (const [name, algorithm, fields] of kinds) {
    await create(name, algorithm, fields);
    await shown("The policy is created");
    const created = await read(`/v1/policies/${name}`);
    assert.deepEqual(created, JSON.parse(JSON.stringify({ ...created, ...expected[name] })));
    assert.equal(await button("Preview on the last hour").count(), name === "login" ? 1 : 0);
    // The form has no field for this, and a busy machine needs it.
    const { warnings = [], ...stored } = await (await done("PUT", `/v1/policies/${name}`, { ...created, timeout_ms: 2_000 })).json();
    assert.deepEqual(warnings.map((text) => text.split(",")[0]), name === "monthly" ? ["notify_at tells nobody"] : []);
    await button("Save").click();
    await shown("The policy is saved");
    assert.deepEqual({ ...(await read(`/v1/policies/${name}`)), revision: 0 }, { ...stored, revision: 0 });
  }
  await create("rate", "Calendar quota", { Rate: "1/day" });
  await shown("A policy with this name exists already");
  await page.getByLabel("Name", { exact: true }).fill("daily");
  await page.getByLabel("Time zone").fill("Mars/Olympus");
  await button("Create policy").click();
  await page.getByRole("alert").getByText("Mars/Olympus").waitFor();
  assert.equal((await read("/v1/policies/rate")).algorithm, "token_bucket");
  assert.equal((await call("GET", "/v1/policies/daily")).status, 404);
}

async function aCustomerIsFoundByNameAndGetsAPlan() {
  for (const [name, uid] of [["zebra Books", "z"], ["Ann's <Books>", ann], ["Mill", "m"], ["bee Books", "b"]]) await done("POST", "/api/v1/app", { name, uid });
  await page.goto(urls[0]);
  await link("Applications").click();
  await page.getByRole("searchbox").fill("books");
  await button("Search").click();
  await shown("1 to 3 of 3");
  assert.deepEqual(await page.locator("td.name").allTextContents(), ["Ann's <Books>", "bee Books", "zebra Books"]);
  await link("Ann's <Books>").click();
  await meter("exports").getByText("No access").waitFor();
  await button("Assign plan").click();
  await page.getByLabel("Plan", { exact: true }).selectOption("pro");
  await page.getByLabel("Billing anchor").fill("2026-01-15");
  await button("Assign").click();
  await shown("The assignment is saved");
  assert.deepEqual(await Promise.all(["rate", "monthly", "exports"].map(async (name) => (await usage(name)).plan)), ["pro", "pro", "pro"]);
  assert.equal((await usage("monthly")).assignment.anchor, "2026-01-14T23:00:00.000Z");

  await done("POST", "/v1/limits/check", { checks: [{ policy: "monthly", key: ann, cost: 85_000 }, { policy: "login", key: ann }] });
  const lease = { request_id: "r1", lease_ms: 600_000 };
  await done("POST", "/v1/limits/check", { ...lease, checks: [{ policy: "monthly", key: ann, cost: 4_000 }, { policy: "exports", key: ann }] });
  await done("POST", "/v1/idempotency/begin", { account: ann, key: "order-1", fingerprint: "f", lease_ms: 600_000 });
  await done("POST", `/api/v1/app/${encodeURIComponent(ann)}/endpoint`, { url: "http://127.0.0.1:9/webhooks" });
  await page.reload();
  for (const text of ["89,000 of 100,000 used", "4,000 reserved", "11,000 remaining"]) await meter("monthly").getByText(text).waitFor();
  await meter("exports").getByText("1 of 5 in use").waitFor();
  await meter("monthly").getByText("Billing anchor 2026-01-15 00:00:00 Europe/Berlin").waitFor();
  await page.getByRole("row", { name: /order-1.*In progress/ }).waitFor();
  await page.getByRole("row", { name: /127.0.0.1:9\/webhooks.*Enabled/ }).waitFor();
  await meter("login").getByRole("button", { name: "Reset usage" }).click();
  await button("Reset").click();
  await shown("The usage is reset");
  assert.deepEqual([(await usage("login")).used, (await usage("monthly")).used], [0, 85_000]);
  const customer = page.url();
  await link("Customers").click();
  await page.getByRole("row", { name: `${ann} Ann's <Books> pro exports, monthly, rate 89,000 of 100,000 monthly` }).waitFor();
  for (const [text, plan, keys] of [["BOOKS", "", [ann, "b", "z"]], ["", "banned", []], ["AUTH0", "pro", [ann]]]) {
    await page.getByRole("searchbox").fill(text);
    await page.getByLabel("Plan", { exact: true }).selectOption(plan);
    await button("Search").click();
    await page.waitForURL(new RegExp(`q=${text}&plan=${plan}$`));
    assert.deepEqual(await page.locator("td.name a").allTextContents(), keys);
  }
  await link("Open the key “AUTH0” as it is written").click();
  await shown("Nothing is known of this key");
  await link("Search for similar customers").click();
  await link(ann).click();
  return customer;
}

async function theCustomerSeesTheSameUsage() {
  await button(`Open portal of ${ann}`).click();
  await link("Usage").click();
  await meter("monthly").getByText("89,000 of 100,000 used").waitFor();
}

async function historyCreditsAndOverageAreShown(customer) {
  const plans = { "Name of plan 1": "pro", "Limit of plan 1": "5000/month", "Overage of plan 1": "2000" };
  await create("tokens", "Calendar quota", { Rate: "0/month", "Periods to keep": "12", ...plans });
  await shown("The policy is created");
  const created = await read("/v1/policies/tokens");
  assert.deepEqual([created.keep_periods, created.plans], [12, { pro: { rate: "5000/month", overage: 2000 } }]);
  await done("PUT", "/v1/policies/tokens", { ...created, timeout_ms: 2_000 });
  const path = `/v1/limits/tokens/${encodeURIComponent(ann)}`;
  await done("POST", `${path}/credits`, { id: "pi_1", amount: 500 });
  await done("PUT", path, { plan: "pro" });
  await done("POST", "/v1/limits/check", { checks: [{ policy: "tokens", key: ann, cost: 5_600 }] });
  // This anchor ends the period.
  await done("PUT", path, { anchor: new Date(Date.now() + 5_000).toISOString().replace(/\.\d+/, "") });
  while (!(await read(`${path}/periods`)).data[0].final) await page.waitForTimeout(500);
  await done("POST", `${path}/credits`, { id: "pi_2", amount: 300 });
  await done("POST", "/v1/limits/check", { checks: [{ policy: "tokens", key: ann, cost: 1_200 }] });
  for (const url of [customer, `${urls[0]}/portal/usage`]) {
    await page.goto(url);
    for (const text of ["1,200 of 5,000 used", "300 credits left", "0 of 2,000 overage"]) await meter("tokens").getByText(text).waitFor();
    for (const name of [/pro 5,000 1,200 0 0 Open/, /pro 5,000 5,600 500 100 Final/]) await page.getByRole("row", { name }).waitFor();
  }
}

async function aPlanIsRemovedFromOnePolicy(customer) {
  await page.goto(customer);
  await button("Assign plan").click();
  await page.getByLabel("Plan", { exact: true }).selectOption("-");
  await page.getByLabel("Apply to").selectOption("rate");
  await button("Assign").click();
  await shown("The assignment is saved");
  assert.deepEqual([(await usage("rate")).assignment, (await usage("monthly")).assignment.plan], [null, "pro"]);
}

async function renamingAPlanAsksFirst() {
  await page.goto(`${urls[0]}/console/policy/exports`);
  await page.getByLabel("Name of plan 2").fill("premium");
  await button("Save").click();
  await shown("This removes or renames pro");
  assert.equal((await usage("exports")).plan, "pro");
  await button("Save anyway").click();
  await shown("The policy is saved");
  assert.deepEqual(Object.keys((await read("/v1/policies/exports")).plans), ["banned", "premium"]);
}

async function oddKeysSurviveTheForms() {
  const [spaced, broken] = ["eve ", "mallory\nann"];
  const policy = { rate: "5/d", timeout_ms: 2_000, exempt: [` ${broken}`], overrides: { [spaced]: "deny" } };
  const stored = await (await done("PUT", "/v1/policies/odd", policy)).json();
  await done("POST", "/v1/limits/check", { checks: [{ policy: "odd", key: broken }] });
  await page.goto(`${urls[0]}/console/policy/odd?key=${encodeURIComponent(broken)}`);
  await button("Save").click();
  await shown("The policy is saved");
  assert.deepEqual({ ...(await read("/v1/policies/odd")), revision: 0 }, { ...stored, revision: 0 });
  await button("Reset usage").click();
  await button("Reset").click();
  await shown("The usage is reset");
  assert.equal((await read(`/v1/limits/odd/${encodeURIComponent(broken)}`)).used, 0);
}

async function aPhoneHasAMenu() {
  await page.setViewportSize({ width: 390, height: 800 });
  await button("Menu").click();
  await link("Policies").click();
  await page.getByRole("heading", { name: "Policies" }).waitFor();
}

try {
  await policiesOfAllKindsAreCreatedAndSurviveTheirForm();
  const customer = await aCustomerIsFoundByNameAndGetsAPlan();
  await theCustomerSeesTheSameUsage();
  await historyCreditsAndOverageAreShown(customer);
  await aPlanIsRemovedFromOnePolicy(customer);
  await renamingAPlanAsksFirst();
  await oddKeysSurviveTheForms();
  await aPhoneHasAMenu();
  const paths = {
    create: "/console/policies/new",
    quota: "/console/policy/monthly",
    customers: "/console/customers",
    applications: "/console/applications",
    usage: "/portal/usage",
  };
  const pages = Object.fromEntries(Object.entries(paths).map(([name, path]) => [name, urls[0] + path]));
  await everybodyCanUse({ customer, ...pages }, await page.context().cookies());
} finally {
  await browser.close();
}
