// What an application learns of a failure: from the errors, and from `onFailOpen`.

import assert from "node:assert/strict";
import { test } from "node:test";
import * as client from "onceward-client";
import { FakeCluster } from "onceward-client/testing";
import { header, STACKS } from "./stacks.mjs";
import { ADMITTED, BUSY, DEAD, limited, listen, logged, mockNode, NEVER, PATIENT, waitUntil } from "./kit.mjs";

const { fetchOnce, Onceward } = client;
const thrownBy = (promise) => promise.then(() => assert.fail("it has succeeded"), (error) => error);

test("each error has the name of its class, and is an OncewardError", () => {
  const classes = Object.entries(client).filter(([, value]) => value.prototype instanceof Error);
  assert.equal(classes.length, 8);
  for (const [name, Class] of classes) {
    const error = new Class({ status: 400 });
    assert.deepEqual([error.name, error.stack.split(":")[0], error instanceof client.OncewardError, "cause" in error], [name, name, true, false]);
  }
  assert.ok(!(new Error() instanceof client.OncewardError));
});

test("Unavailable has the error of the last try as its cause", async (t) => {
  logged(t);
  const frozen = await mockNode(t, null, () => NEVER);
  const broken = new TypeError("x is not a function");
  const cases = [
    [DEAD, {}, (cause) => cause.code === "ECONNREFUSED"],
    [DEAD, { fetch }, (cause) => cause.cause.code === "ECONNREFUSED"],
    [DEAD, { fetch: () => Promise.reject(broken) }, (cause) => cause === broken],
    [frozen.url, {}, (cause) => cause.name === "TimeoutError"],
  ];
  for (const [url, options, isExpected] of cases) {
    const onceward = new Onceward(url, { ...options, deadlineMs: 100 });
    for (const call of [() => onceward.check("1/s", "ann"), () => onceward.putPolicy("api", {})]) {
      const error = await thrownBy(call());
      assert.ok(error.name === "Unavailable" && error.message.startsWith(url) && isExpected(error.cause), `${error}: ${error.cause}`);
    }
    onceward.close();
  }
  assert.equal((await thrownBy(fetchOnce(DEAD, {}, { deadlineMs: 0, fetch: () => Promise.reject(broken) }))).cause, broken);
});

test("ResultNotKept has the serializer's error as its cause", async () => {
  const broken = new Error("no format");
  const serializer = { parse: String, stringify: () => assert.fail(broken) };
  const error = await thrownBy(new Onceward("http://fake", { fetch: new FakeCluster().fetch }).once("ann", "k", () => 1, { serializer }));
  assert.deepEqual([error.name, error.cause], ["ResultNotKept", broken]);
});

for (const [name, stack] of Object.entries(STACKS)) {
  test(`onFailOpen is called once for each limiter that lets a request pass unchecked, in ${name}`, async (t) => {
    logged(t);
    const calls = [];
    const onceward = new Onceward(DEAD, { onFailOpen: (...given) => calls.push(given) });
    t.after(() => onceward.close());
    const options = { key: header("x-user"), ...PATIENT };
    const layers = ({ rateLimit }) => [rateLimit(onceward, "200 per day; 5/s", options), rateLimit(onceward, "api", { ...options, slots: "slots", failOpen: true })];
    const url = await listen(t, await stack(layers, () => ({})));
    assert.equal((await fetch(url)).status, 200);
    assert.deepEqual(calls, [[["200 per day", "5/s"]], [["api", "slots"]]]);
  });
}

test("onFailOpen gets the policies that a node has let pass unchecked", async (t) => {
  const calls = [];
  const mock = await mockNode(t, () => ({ ...ADMITTED, results: [{ allowed: true, degraded: "allowed" }] }));
  assert.equal(await limited(new Onceward(mock.url, { onFailOpen: (policies) => calls.push(policies) }), PATIENT)(), 200);
  assert.deepEqual(calls, [["1/hour"]]);
});

test("onFailOpen is not called for a 503, a node's local share, or a request that isn't limited", async (t) => {
  logged(t);
  const onFailOpen = t.mock.fn();
  const mock = await mockNode(t, (key) => (key === "busy" ? BUSY : { ...ADMITTED, results: [{ allowed: true, degraded: "local" }] }));
  const status = (url, options, key) => limited(new Onceward(url, { onFailOpen }), { ...PATIENT, ...options })(key);
  const statuses = [await status(DEAD, { failOpen: false }), await status(DEAD, { when: () => false }), await status(mock.url, {}, "busy"), await status(mock.url)];
  assert.deepEqual([statuses, onFailOpen.mock.callCount()], [[503, 200, 503, 200], 0]);
});

test("a request neither waits for onFailOpen nor fails with it", async (t) => {
  const lines = logged(t);
  const status = (onFailOpen) => limited(new Onceward(DEAD, { onFailOpen }), PATIENT, "3/hour")();
  assert.deepEqual([await status(() => NEVER), await status(() => assert.fail("thrown")), await status(async () => assert.fail("rejected"))], [200, 200, 200]);
  await waitUntil(() => /onFailOpen.*thrown.*onFailOpen.*rejected/.test(lines.join()));
  assert.throws(() => new Onceward(DEAD, { onFailOpen: true }), /onFailOpen must be a function/);
});
