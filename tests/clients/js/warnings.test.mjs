// An option of the middleware takes effect, or a warning says what to change.

import assert from "node:assert/strict";
import { test } from "node:test";
import { NextResponse } from "next/server.js";
import { Onceward } from "onceward-client";
import * as forExpress from "onceward-client/express";
import { attemptOf, idempotency, rateLimit } from "onceward-client/fetch";
import { FakeCluster } from "onceward-client/testing";
import { LAYERED } from "./apps/layered.mjs";
import { limited, listen, logged, loggedRarely } from "./kit.mjs";

const fake = () => new Onceward("http://fake", { fetch: new FakeCluster().fetch });
const ann = () => "ann";
const posting = (key) => ({ method: "POST", headers: { "content-type": "application/json", ...(key && { "idempotency-key": key }) }, body: "{}" });

/** Returns the statuses of three requests, and what they have logged. */
async function thrice(t, handler) {
  const [lines, statuses] = [loggedRarely(t), []];
  for (const key of ["a", "b", "c"]) statuses.push((await handler(new Request("http://app", posting(key))).catch((thrown) => thrown)).status);
  t.mock.restoreAll();
  return { statuses, lines };
}

for (const [framework, build] of Object.entries(LAYERED)) {
  test(`in ${framework}, an inner layer names its ignored options once`, async (t) => {
    const lines = logged(t);
    const ignored = { account: () => "bob", scope: "orders", leaseMs: 1_000, ttlMs: 1_000, waitMs: 0, onLeaseExpiry: "takeover", frees: [409], maxBodyBytes: 9 };
    const cases = Object.entries(ignored).map(([name, value]) => [{ [name]: value }, [name]]);
    cases.push([{ account: assert.fail }, ["account"]], [{ ttlMs: 1_000, waitMs: 0 }, ["ttlMs, waitMs"]]);
    cases.push([{}, []], [{ required: true }, []], [{ frees: [429, 401], ttlMs: 5_000, scope: "" }, []], [{ ttlMs: 1_000, when: () => false }, []]);
    for (const [inner, named] of cases) {
      const parts = { outer: { account: ann, ttlMs: 5_000 }, inner: { account: () => "ann", ...inner }, between() {}, handle: (attempt) => [attempt?.account] };
      const url = await listen(t, await build({ onceward: fake(), ...parts }));
      for (const key of ["a", "b"]) assert.deepEqual(await (await fetch(url, posting(key))).json(), ["ann"]);
      assert.equal((await fetch(url, posting())).status, inner.required ? 400 : 201);
      assert.deepEqual(lines.splice(0).map((line) => /POST \/.* are ignored: (.*?)\. .*when/.exec(line)?.[1]), named);
    }
  });
}

test("keep() warns if its status frees the key", async (t) => {
  for (const [frees, warnings] of [[[], 0], [undefined, 1]]) {
    const { lines } = await thrice(t, idempotency(fake(), { account: ann, frees })((request) => (attemptOf(request).keep(), new Response(null, { status: 401 }))));
    assert.equal(lines.filter((line) => /keep\(\).*401.*frees/.test(line)).length, warnings);
  }
});

test("resets warns of a login for which key has returned nothing", async (t) => {
  for (const [key, status, warnings] of [[ann, 302, 0], [() => {}, 401, 0], [() => {}, 302, 1]]) {
    const { lines } = await thrice(t, rateLimit(fake(), "9/hour", { key, resets: [302] })(() => new Response(null, { status })));
    assert.equal(lines.filter((line) => /resets.*key/.test(line)).length, warnings);
  }
});

test("scope warns if it hides addresses from a stored policy", (t) => {
  const lines = logged(t);
  for (const [limit, options, warnings] of [["api", { scope: "a" }, 1], [["2/day", "api"], { scope: "a" }, 1], ["2/day", { scope: "a" }, 0], ["api", { scope: "a", key: ann }, 0], ["api", {}, 0]]) {
    forExpress.rateLimit(fake(), limit, options);
    assert.equal(lines.splice(0).filter((line) => /exempt.*leave out scope/.test(line)).length, warnings);
  }
});

test("counts sees the status of a thrown Response", async (t) => {
  const { statuses } = await thrice(t, rateLimit(fake(), "2/hour", { key: ann, counts: [401] })(() => Promise.reject(new Response(null, { status: 401 }))));
  assert.deepEqual(statuses, [401, 401, 429]);
});

test("in the proxy of Next.js, only a limit that needs no response is silent", async (t) => {
  for (const [wrap, pass, warnings] of [
    [rateLimit(fake(), "9/hour", { key: ann }), () => NextResponse.next(), 0],
    [rateLimit(fake(), "9/hour", { key: ann, counts: [401] }), () => NextResponse.json({}), 0],
    [rateLimit(fake(), "9/hour", { key: ann, counts: [401] }), () => NextResponse.next(), 1],
    [idempotency(fake(), { account: ann }), () => NextResponse.rewrite("http://app/route"), 1],
  ]) {
    const { lines } = await thrice(t, wrap(pass));
    assert.equal(lines.filter((line) => /proxy of Next\.js.*route/.test(line)).length, warnings);
  }
});

test("a shadow beside a route's rate leaves that route its own bucket", async () => {
  const onceward = fake();
  await onceward.putPolicy("strict", { rate: "1/day", shadow: true });
  const [orders, refunds] = ["orders", "refunds"].map((scope) => limited(onceward, { scope }, ["2/day", "strict"]));
  assert.deepEqual([await orders(), await orders(), await orders(), await refunds()], [200, 200, 429, 200]);
});
