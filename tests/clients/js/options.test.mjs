// Wrong options are errors when the application starts, and only strings and integers name an account or a key.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Onceward } from "onceward-client";
import { idempotency, rateLimit } from "onceward-client/fetch";
import { FakeCluster } from "onceward-client/testing";
import { limited, nodes } from "./kit.mjs";

const onceward = new Onceward("http://fake", { fetch: new FakeCluster().fetch });
const key = () => "ann";

test("the middleware accepts exactly the rates that a node accepts", async () => {
  const amounts = ["100", " 010 ", "10r", "10 Requests", "0", "0.5", ".5", "5.", "1.500", "0.500", "1000.500", "1.2.3", "1,000", "-1", "1e3", "1000000001", "0.00000000001", ""];
  const windows = ["/s", " PER Minute", "\u00a0per\u00a03 hours", "/m", "/M", "/MS", "/mintue", "/15min", "/0s", "/1.5s", "/year", "/366d", "/4294967296ms", "PerDay", "/"];
  const real = new Onceward(nodes, { deadlineMs: 60_000 });
  for (const rate of amounts.flatMap((amount, row) => windows.filter((_, column) => row === 0 || column === 0 || (row + column) % 4 === 0).map((window) => amount + window))) {
    const { status } = await real.request("POST", "/v1/limits/check", { checks: [{ rate, key: "rates" }] });
    const setUp = () => rateLimit(onceward, rate, { key });
    if (status === 400) assert.throws(setUp, /nor a rate like/, rate);
    else assert.doesNotThrow(setUp, rate);
  }
});

test("a wrong option is an error that says what is allowed", () => {
  for (const limit of ["", "API", "1,500/h", "api; 5/s", "5/s;"]) assert.throws(() => rateLimit(onceward, limit, { key }), /name of a policy.*rate like/, limit);
  for (const [wrong, message] of [
    [{ when: true }, /when must be a function/],
    [{ refusal: "wait" }, /refusal must be a function/],
    [{ cost: "2" }, /cost must be a whole number/],
    [{ cost: -1 }, /cost must be a whole number/],
    [{ failOpen: "false" }, /true or false/],
    [{ timeoutMs: "500" }, /timeoutMs must be a number/],
    [{ scope: key }, /scope must be a string/],
    [{ slots: "Slots" }, /name of a policy/],
    [{ reserve: { "9/mintue": 1 } }, /nor a rate/],
  ]) {
    assert.throws(() => rateLimit(onceward, "api", { key, ...wrong }), message);
  }
  for (const [wrong, message] of [
    [{ frees: 429 }, /list of statuses/],
    [{ frees: ["429"] }, /list of statuses/],
    [{ when: "/orders" }, /when must be a function/],
    [{ required: "no" }, /true or false/],
    [{ waitMs: "5s" }, /waitMs must be a number/],
    [{ maxBodyBytes: "1mb" }, /maxBodyBytes must be a number/],
    [{ scope: {} }, /scope must be a string/],
  ]) {
    assert.throws(() => idempotency(onceward, { account: key, ...wrong }), message);
  }
});

test("a key that is no function is an error in Express", async () => {
  const forExpress = await import("onceward-client/express");
  assert.throws(() => forExpress.rateLimit(onceward, "api", { key: "ip" }), /key must be a function/);
});

test("a wrong node or option of the client is an error", () => {
  for (const url of [undefined, "", "4001", ":4001", "/onceward", "ftp://host", "http:/host", "http://", "host:port", "host:99999", "a:1,b:2", "http://a http://b", "http://a?b", "http://u:secret@a"]) {
    assert.throws(() => new Onceward([url]), ({ message }) => message.includes("http://localhost:4001") && !message.includes("secret"), url);
  }
  for (const url of ["localhost:4001", "onceward", "[::1]:4001", "HTTPS://a.example/behind/", new URL("http://a")]) new Onceward(url);
  for (const wrong of [{ deadline: 5 }, { deadlineMs: "5s" }, { token: 5 }, { token: "a\nb" }, { fetch: true }]) assert.throws(() => new Onceward("a", wrong), /must be|no option/);
});

test("only strings and integers name an account, a key or a plan", async () => {
  const post = (account) => idempotency(onceward, { account: () => account })(() => new Response())(new Request("http://app", { method: "POST", headers: { "idempotency-key": "k" } }));
  for (const [account, status] of [[false, 401], [null, 401], ["", 401], [0, 200], [7n, 200], ["false", 200]]) assert.equal((await post(account)).status, status);
  for (const wrong of [true, 1.5, NaN, [7], {}]) {
    await assert.rejects(post(wrong), /account must return a string or an integer/);
    await assert.rejects(limited(onceward)(wrong), /key must return a string or an integer/);
    await assert.rejects(limited(onceward, { plan: () => wrong }, "api")(), /plan must return a string or an integer/);
  }
});

test("a decision tells the verdict of a shadow, and has the numbers of the other limit", async () => {
  await onceward.putPolicy("new", { rate: "1/year", shadow: true });
  await onceward.putPolicy("old", { rate: "2/year", ban_ms: 90_000 });
  for (const expected of [[true, false, 2, undefined], [true, true, 2, undefined], [false, true, 2, "banned"]]) {
    const { allowed, wouldRefuse, limit, reason } = await onceward.checkAll([{ policy: "new", key: "ann" }, { policy: "old", key: "ann" }]);
    assert.deepEqual([allowed, wouldRefuse, limit, reason], expected);
  }
});
