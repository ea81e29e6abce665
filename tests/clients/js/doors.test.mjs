// With only the required options, a limit holds in an outage, in an election, and beside another limiter.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { test } from "node:test";
import { setImmediate as later } from "node:timers/promises";
import { Onceward } from "onceward-client";
import * as forExpress from "onceward-client/express";
import * as forFastify from "onceward-client/fastify";
import * as forFetch from "onceward-client/fetch";
import * as forHono from "onceward-client/hono";
import { FakeCluster } from "onceward-client/testing";
import { ADMITTED, limited, logged, mockNode, nodes, PATIENT, waitUntil } from "./kit.mjs";

const fake = () => new Onceward("http://fake", { fetch: new FakeCluster().fetch });
const key = () => "ann";

/** Returns a function from the handler's status to the response's. */
function routeOf(onceward, limit, options) {
  const handler = forFetch.rateLimit(onceward, limit, { key, ...options })((_, status) => new Response(null, { status }));
  return async (status = 200) => (await handler(new Request("http://app"), status)).status;
}

test("while all nodes are down, a request follows the last result of its policies, unless failOpen is set", async (t) => {
  const lines = logged(t);
  const real = new Onceward(nodes, { deadlineMs: 60_000 });
  let isDown = false;
  const cut = (url, init) => (isDown ? Promise.reject(Object.assign(new Error("down"), { code: "ECONNREFUSED" })) : fetch(url, init));
  // Each request has a client of its own, as in a Worker.
  const client = () => new Onceward(nodes, { fetch: cut, deadlineMs: 60_000 });
  const [quota, rate, unheard] = [randomUUID(), randomUUID(), randomUUID()];
  const put = async (name, policy) => {
    isDown = false;
    await real.putPolicy(name, policy);
    await waitUntil(async () => (await client().check(name, "ann").catch(() => {}))?.limit === Number.parseInt(policy.rate));
    isDown = true;
  };
  const status = (limit, options) => limited(client(), { ...PATIENT, ...options }, limit)();
  await put(rate, { rate: "9/hour" });
  await put(quota, { algorithm: "calendar", rate: "1/month" });
  for (const [limit, options, expected] of [
    [quota, {}, 503],
    [["5/s", rate, quota], {}, 503],
    [[], { reserve: { [quota]: 1 } }, 503],
    [quota, { failOpen: true }, 200],
    [[], { slots: unheard }, 503],
    [["5/s", rate, unheard], {}, 200],
    [rate, { failOpen: false }, 503],
  ]) {
    assert.equal(await status(limit, options), expected, JSON.stringify([limit, options]));
    assert.match(lines.splice(0).join(), expected === 200 ? /requests pass/ : /requests get 503/);
  }
  await put(quota, { algorithm: "calendar", rate: "2/month", on_unavailable: "allow" });
  await waitUntil(async () => ((isDown = false), await client().check(quota, "ann"), (isDown = true), (await status(quota)) === 200));
});

test("by default, a node may wait for an election as long as a stored policy does", async () => {
  const [cluster, waits] = [new FakeCluster(), []];
  const onceward = new Onceward("http://fake", { fetch: (url, init) => (waits.push(Number(init.headers["onceward-timeout-ms"])), cluster.fetch(url, init)) });
  await onceward.putPolicy("api", { rate: "9/hour" });
  const { timeout_ms: policyWaitMs } = await (await new Onceward(nodes, { deadlineMs: 60_000 }).request("GET", "/v1/policies/slots")).json();
  await limited(onceward, {}, "api")();
  assert.ok(waits.at(-1) >= policyWaitMs, `${waits.at(-1)} < ${policyWaitMs}`);
});

test("with one URL, a check that a failed leader has left undecided is sent once more", async (t) => {
  logged(t);
  for (const undecided of [{ status: 504 }, { status: 503, results: [{ allowed: false, degraded: "denied" }] }]) {
    for (const [failures, expected] of [[1, 200], [2, 503]]) {
      let asked = 0;
      const mock = await mockNode(t, (checked) => (checked !== undefined && asked++ < failures ? undecided : ADMITTED));
      const onceward = new Onceward(mock.url);
      t.after(() => onceward.close());
      assert.deepEqual([await limited(onceward, PATIENT, "api")(), asked], [expected, 2]);
    }
  }
});

for (const [name, { rateLimit }] of Object.entries({ forExpress, forFastify, forHono, forFetch })) {
  test(`a second limiter ${name} with the same rate needs a scope`, async () => {
    for (const [first, second, isRefused] of [
      [["5/15min", { resets: [302], scope: "" }], ["5/15min"], true],
      [["5/15min", { resets: [302], scope: "login" }], ["5/15min"], false],
      [["5/15min"], ["100/day; 5 per 15 minutes"], true],
      [["5/15min"], [["api", "5/15min"]], true],
      [["5/15min"], [[], { reserve: { "5/15min": 1 } }], true],
      [["5/15min"], ["5/15min", { scope: "" }], true],
      [["5/15min", { scope: "" }], ["5/15min"], true],
      [["5/15min", { scope: "" }], ["5/15min", { scope: "" }], false],
      [["5/15min", { scope: "a" }], ["5/15min", { scope: "a" }], false],
      [["5/15min"], ["5/15min", { scope: "a" }], false],
      [["5/15min"], ["6/15min"], false],
      [["api"], ["api"], false],
    ]) {
      // Fastify's plugins and the routes of Next.js are set up in later turns of the event loop.
      for (const pauses of [false, true]) {
        const onceward = fake();
        rateLimit(onceward, first[0], { key, ...first[1] });
        if (pauses) await later();
        const setUp = () => rateLimit(onceward, second[0], { key, ...second[1] });
        if (isRefused) assert.throws(setUp, /doors\.test\.mjs.*scope/);
        else setUp();
      }
    }
  });
}

test("a function that makes the limiters of two routes is refused too", async () => {
  const onceward = fake();
  const limit = (options) => forExpress.rateLimit(onceward, "5/15min", { key, ...options });
  assert.throws(() => [limit(), limit()], /scope/);
  await later();
  assert.throws(() => limit({ resets: [302], scope: "" }), /scope/);
});

test("a rate with resets needs a scope, and a stored policy doesn't", () => {
  for (const { rateLimit } of [forExpress, forFastify, forHono, forFetch]) {
    for (const scope of [undefined, null]) assert.throws(() => rateLimit(fake(), "5/15min", { key, scope, resets: [302] }), /resets needs a scope/);
    rateLimit(fake(), "login", { key, resets: [302] });
  }
});

test("a login resets only its own buckets, also in another process", async () => {
  const { fetch } = new FakeCluster();
  const route = (options) => routeOf(new Onceward("http://fake", { fetch }), "2/15min", options);
  const [login, code] = [route({ scope: "login", resets: [200] }), route()];
  assert.deepEqual([await code(), await code(), await login(), await login(), await login(), await code()], [200, 200, 200, 200, 200, 429]);
});

test("no error suggests a scope for a limiter with a stored policy, whose quota that would split", () => {
  const advice = /: move the rate into a limiter of its own with a scope(, or use one limiter in both places)?$/;
  assert.throws(() => routeOf(fake(), ["monthly", "5/15min"], { resets: [200] }), { message: advice });
  for (const mixed of [[["monthly", "5/15min"]], ["5/15min", { slots: "slots" }], ["5/15min", { reserve: { monthly: 1 } }]]) {
    for (const [first, second] of [[mixed, mixed], [["5/15min"], mixed], [mixed, ["5/15min"]]]) {
      const onceward = fake();
      routeOf(onceward, ...first);
      assert.throws(() => routeOf(onceward, ...second), { message: advice });
    }
  }
});

test("an app with its own client may be built any number of times, from anywhere", async () => {
  function build() {
    const onceward = new Onceward(nodes);
    return [routeOf(onceward, "8/15min", { scope: "login", resets: [200] }), routeOf(onceward, "9/15min")];
  }
  build();
  build();
  await later();
  build();
  routeOf(new Onceward(nodes), "9/15min");
});

test("a limiter that a factory or each request makes again keeps its buckets", async () => {
  const onceward = fake();
  const build = () => forFetch.rateLimit(onceward, "4/hour", { key: () => "ann" })(() => new Response());
  const handle = async () => (await build()(new Request("http://app"))).status;
  const apps = Array.from({ length: 3 }, build);
  await later();
  apps.push(build());
  assert.equal((await apps[0](new Request("http://app"))).status + (await apps[3](new Request("http://app"))).status, 400);
  assert.deepEqual(await Promise.all([handle(), handle(), handle()]), [200, 200, 429]);
});

test("a module is reloaded, with or without an edit", async (t) => {
  const directory = mkdtempSync("reloaded-");
  t.after(() => rmSync(directory, { recursive: true }));
  const [file, onceward] = [resolve(directory, "route.mjs"), fake()];
  t.after(() => delete globalThis.onceward);
  globalThis.onceward = onceward;
  for (const [version, edit] of ["", "", "\n\n"].entries()) {
    writeFileSync(file, `import { rateLimit } from "onceward-client/fetch";${edit}\nrateLimit(onceward, "5/hour", { key: String });`);
    await import(`${file}?${version}`);
  }
  assert.throws(() => forFetch.rateLimit(onceward, "5/hour", { key }), /route\.mjs:4.*scope/);
  new Function("rateLimit", 'rateLimit(onceward, "5/hour", { key: String })')(forFetch.rateLimit);
});
