// Looks at the console of a cluster in Chromium. It limits a key, finds it on the page, changes the policy there and sees the key
// pass. Then it looks at every page. See browser.mjs for the arguments.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { browser, call, done, everybodyCanUse, hasFocus, urls, watch } from "./browser.mjs";

const check = async (policy, key) => (await call("POST", "/v1/limits/check", { checks: [{ policy, key }] })).status;

async function aLimitedKeyPassesAfterItsPolicyIsChanged() {
  await done("PUT", "/v1/policies/login", { rate: "1/h", burst: 2 });
  const page = watch(await browser.newPage({ viewport: { width: 1280, height: 900 } }));
  await page.goto(`${urls[0]}/console`);
  const came = [];
  for (let n = 0; n < 5; n++) came.push(await check("login", "mallory"));
  assert.deepEqual(came, [200, 200, 429, 429, 429]);
  // The page brings it by itself.
  const mallory = page.locator("section", { hasText: "Refused most" }).getByRole("link", { name: "mallory" });
  await mallory.focus({ timeout: 5_000 });
  // The second request is sent long after the answer to the first was used.
  for (let times = 0; times < 2; times++) await page.waitForResponse(/\/now/);
  assert.ok(await hasFocus(mallory), "new figures took the focus away");
  await page.keyboard.press("Enter");
  await page.getByText("It is refused, for").waitFor();
  await page.getByLabel("Rate").fill("100/s");
  await page.getByLabel("Tokens of a full bucket").fill("100");
  await page.getByRole("button", { name: "Try it" }).click();
  await page.getByText("0.0 % of the checks would have been refused, not 60.0 %").waitFor();
  assert.equal(await check("login", "mallory"), 429);
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText("The policy is changed").waitFor();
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
  const section = page.locator("section", { hasText: "order-17" });
  for (let tries = 0; tries < 100 && (await section.count()) === 0; tries++) {
    await sleep(200);
    await page.goto(`${urls[1]}/console/keys`);
  }
  await section.getByText("It was done", { exact: true }).click();
  await section.getByLabel("Body").fill('{"paid":true}');
  await section.getByRole("button", { name: "Complete the key" }).click();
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

const PAGES = {
  limits: "",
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
  await everybodyCanUse(Object.fromEntries(Object.entries(PAGES).map(([name, path]) => [name, `${urls[2]}/console${path}`])));
} finally {
  await browser.close();
}
