// Looks at the console of a cluster in Chromium. It limits a key, finds it on the page, changes the policy there and sees the key
// pass. Then it looks at every page. See browser.mjs for the arguments.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { browser, call, done, everybodyCanUse, hasFocus, urls, watch } from "./browser.mjs";

const check = async (policy, key) => (await call("POST", "/v1/limits/check", { checks: [{ policy, key }] })).status;

async function aLimitedKeyPassesAfterItsPolicyIsChanged() {
  await done("PUT", "/v1/policies/login", { rate: "1/h", burst: 2, timeout_ms: 2_000 });
  const page = watch(await browser.newPage({ viewport: { width: 1280, height: 900 } }));
  await page.goto(`${urls[0]}/console/limits`);
  const came = [];
  for (let n = 0; n < 5; n++) came.push(await check("login", "mallory"));
  assert.deepEqual(came, [200, 200, 429, 429, 429]);
  // The page brings it by itself.
  const mallory = page.locator("section", { hasText: "Most denied keys" }).getByRole("link", { name: "mallory" });
  await mallory.focus();
  // The second request is sent long after the answer to the first was used.
  for (let times = 0; times < 2; times++) await page.waitForResponse(/\/now/);
  assert.ok(await hasFocus(mallory), "new figures took the focus away");
  await page.keyboard.press("Enter");
  await page.getByText("Limit reached").waitFor();
  await page.getByLabel("Rate", { exact: true }).fill("100/s");
  await page.getByLabel("Burst", { exact: true }).fill("100");
  await page.getByRole("button", { name: "Preview" }).click();
  await page.getByText("0.0% of the checks would have been denied, not 60.0%").waitFor();
  assert.equal(await check("login", "mallory"), 429);
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText("The policy is saved").waitFor();
  for (let tries = 0; (await check("login", "mallory")) !== 200; tries++) {
    assert.ok(tries < 50, "the key is still refused");
    await sleep(100);
  }
  await page.close();
}

async function aKeyIsSettled() {
  const begin = { account: "shop", key: "order-17", fingerprint: "f", lease_ms: 1_000, on_lease_expiry: "hold" };
  await done("POST", "/v1/idempotency/begin", begin);
  const page = watch(await browser.newPage());
  await page.goto(`${urls[1]}/console`);
  await page.getByText("1 idempotency key waits for a decision").waitFor();
  await page.getByRole("link", { name: "Review keys" }).click();
  const row = page.getByRole("row", { name: "order-17" });
  await row.getByRole("button", { name: "Mark completed" }).click();
  await row.getByLabel("Body").fill('{"paid":true}');
  await row.getByRole("button", { name: "Complete key" }).click();
  await page.getByText("The key is completed").waitFor();
  const again = await (await done("POST", "/v1/idempotency/begin", begin)).json();
  assert.equal(again.response.body, '{"paid":true}');
  // Another one waits, for the pictures.
  await done("POST", "/v1/idempotency/begin", { ...begin, key: "order-18" });
  await page.close();
}

/** Traffic, an endpoint that fails, and a gate, so that every page has something to show. */
async function life() {
  await done("PUT", "/v1/policies/api", { rate: "5/s", burst: 10 });
  const route = { path: "/payments", methods: ["POST"], limits: [{ policy: "api", key: "{client}" }] };
  const keyed = { required: true, on_lease_expiry: "hold" };
  const gate = { upstream: "http://127.0.0.1:9", hosts: ["api.example.com"], account: "{header.x-user}", routes: [{ ...route, idempotency: keyed }] };
  await done("PUT", "/v1/gates/payments", gate);
  await done("POST", "/api/v1/app", { name: "Shop", uid: "shop" });
  await done("POST", "/api/v1/app/shop/endpoint", { url: "http://127.0.0.1:9/webhooks" });
  await done("POST", "/api/v1/app/shop/msg", { eventType: "order.paid", payload: { order: 17 } });
  for (let n = 0; n < 600; n++) {
    await check("api", `customer-${Math.floor(40 * (n * 0.618 % 1) ** 3)}`);
  }
}

async function chartsHaveLinesAndLegendsWithValues() {
  const page = watch(await browser.newPage());
  await page.goto(`${urls[0]}/console/cluster`);
  const chart = page.locator("section", { hasText: "Checks decided" });
  await chart.getByText(/Node 3 [\d.]+\/s/).waitFor();
  await page.waitForFunction(() => {
    const { series } = JSON.parse(document.querySelector("[data-chart=decided]").dataset.points);
    return series.some(({ counts }) => counts.some((count) => count > 0));
  });
  await chart.locator(".u-over").hover();
  await chart.locator(".tip").getByText("Node 1").waitFor();
  await page.goto(`${urls[0]}/console`);
  await page.getByText("1 endpoint is failing").waitFor();
  await page.getByText(/Delivery success rate 0.0%/).waitFor();
  await page.close();
}

const PAGES = {
  overview: "",
  limits: "/limits",
  policies: "/policies",
  policy: "/policy/api?key=customer-0",
  keys: "/keys",
  gates: "/gates",
  webhooks: "/webhooks",
  cluster: "/cluster",
};

try {
  await aLimitedKeyPassesAfterItsPolicyIsChanged();
  await aKeyIsSettled();
  await life();
  await chartsHaveLinesAndLegendsWithValues();
  await everybodyCanUse(Object.fromEntries(Object.entries(PAGES).map(([name, path]) => [name, `${urls[2]}/console${path}`])));
} finally {
  await browser.close();
}
