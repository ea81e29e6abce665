// Lets web pages in Chromium call an API through a gate, with CORS done by the API, by the gate, or by both. See
// setup.mjs for the arguments.
//
// Nothing here may intercept requests, because Playwright would then answer the preflights itself.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";

import { browser } from "../browser.mjs";
import { check, emptyPage, gates, json, limit, upstream } from "./setup.mjs";

/** What a page gets if the browser doesn't let it read the response. */
const BLOCKED = { error: "TypeError" };
/** This stands for the origin of the shop's page, which each case chooses anew. */
const SHOP = "the shop";

/** Opens a page whose `fetch` returns what a script there can read. */
async function openPage(t) {
  const page = await emptyPage(t, browser);
  const inPage = async ([url, options]) => {
    const response = await fetch(url, options).catch((error) => error);
    if (response instanceof Error) return { error: response.name };
    return { status: response.status, headers: Object.fromEntries(response.headers), body: await response.json() };
  };
  return { origin: new URL(page.url()).origin, fetch: (url, options) => page.evaluate(inPage, [url, options]) };
}

/** Returns a shop's API that allows the origin `allowed`, which may be `*`. Without one, it knows no preflights. */
function shopApi(allowed) {
  let orders = 0;
  return (request, response) => {
    // Only the API can name those of its headers that pages may read.
    response.setHeader("access-control-expose-headers", "X-Order");
    if (allowed === "*") {
      response.setHeader("access-control-allow-origin", "*");
    } else if (allowed && allowed === request.headers.origin) {
      response.setHeader("access-control-allow-origin", allowed);
      response.setHeader("access-control-allow-credentials", "true");
      response.setHeader("vary", "Origin");
    }
    if (request.method === "OPTIONS") {
      if (!allowed) return json(response, 405, {});
      return response.writeHead(204, { "access-control-allow-headers": "Authorization, Content-Type, Idempotency-Key" }).end();
    }
    if (request.method === "GET") return json(response, 200, { tea: 4 });
    if (JSON.parse(request.body).item === "scarce") return json(response, 429, { busy: true }, { "retry-after": "7" });
    json(response, 201, { order: ++orders }, { "x-order": orders, "x-internal": "hidden" });
  };
}

/** `api` and `gate` say whom each of them allows: `SHOP`, `*`, or nobody. */
async function pagesCallTheShop(t, { api, gate }) {
  const [shop, stranger] = [await openPage(t), await openPage(t)];
  const origin = (allowed) => (allowed === SHOP ? shop.origin : allowed);
  const isPublic = api === "*" || gate === "*";
  const routes = [
    { path: "/orders", limits: [await limit("{account}", 3)], idempotency: { on_lease_expiry: "hold", required: true } },
    { path: "/prices", exempt: true },
  ];
  const spec = { account: "{header.authorization|credential|hash}", cors_origins: gate && [origin(gate)], routes };
  const { requests } = await upstream(t, spec, shopApi(origin(api)));
  const seen = (method) => requests.filter((request) => request.method === method).length;
  const run = randomUUID();
  const order = (page, url, key, { item = "tea", user = "ann" } = {}) => {
    const headers = { "content-type": "application/json", "idempotency-key": `${key}-${run}` };
    if (user) headers.authorization = `Bearer ${user}`;
    // Browsers accept `*` only for requests without cookies.
    const credentials = isPublic ? "omit" : "include";
    return page.fetch(`${url}/orders`, { method: "POST", headers, credentials, body: JSON.stringify({ item }) });
  };

  for (const [index, replayed] of [undefined, "true"].entries()) {
    const { error, status, body, headers } = await order(shop, gates[index], "first");
    assert.deepEqual({ error, status, body }, { error: undefined, status: 201, body: { order: 1 } }, `attempt ${index + 1}`);
    assert.deepEqual([headers["x-order"], headers["x-internal"]], ["1", undefined]);
    assert.deepEqual([headers["idempotent-replayed"], headers["ratelimit-remaining"]], [replayed, String(2 - index)]);
    assert.ok(headers["x-request-id"] && headers.ratelimit && headers["ratelimit-policy"], JSON.stringify(headers));
  }
  assert.equal(seen("POST"), 1);
  assert.equal(seen("OPTIONS") > 0, !gate, "the API gets the preflights unless the gate answers them");

  const busy = await order(shop, gates[2], "second", { item: "scarce" });
  assert.deepEqual([busy.status, busy.headers?.["retry-after"], busy.body], [429, "7", { busy: true }]);

  const [limited, anonymous] = [await order(shop, gates[0], "third"), await order(shop, gates[0], "third", { user: null })];
  if (gate) {
    assert.deepEqual([limited.status, limited.body?.code], [429, "rate_limited"]);
    assert.ok(Number(limited.headers["retry-after"]) > 0);
    assert.deepEqual([anonymous.status, anonymous.body?.code], [401, "unauthorized"]);
  } else {
    // The API isn't asked about these requests, so nobody allows the page to read the gate's errors.
    assert.deepEqual([limited, anonymous], [BLOCKED, BLOCKED]);
  }
  assert.equal(seen("POST"), 2);

  const prices = `${gates[0]}/prices`;
  assert.deepEqual((await shop.fetch(prices)).body, { tea: 4 });
  const strangersOrder = () => order(stranger, gates[0], "first", { user: "bob" });
  if (isPublic) {
    assert.deepEqual((await strangersOrder()).body, { order: 2 });
    assert.deepEqual(await stranger.fetch(prices, { credentials: "include" }), BLOCKED);
  } else {
    assert.deepEqual(await strangersOrder(), BLOCKED);
    assert.equal(seen("POST"), 2, "the preflight keeps the stranger's request from being sent");
    assert.deepEqual(await stranger.fetch(prices), BLOCKED);
  }
  assert.equal(seen("GET"), 2, "a request without a preflight arrives, even if its response can't be read");
}

try {
  for (const allows of [{ api: SHOP }, { api: "*" }, { gate: SHOP }, { gate: "*" }, { api: SHOP, gate: SHOP }]) {
    const name = `the API allows ${allows.api ?? "nobody"}, and the gate allows ${allows.gate ?? "nobody"}`;
    await check(name, (t) => pagesCallTheShop(t, allows));
  }
} finally {
  await browser.close();
}
