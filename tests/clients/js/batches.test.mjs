// How checks travel: in batches, over few connections, and not at all if the nodes have just refused them.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import { createServer } from "node:http";
import { test } from "node:test";
import express from "express";
import { Onceward, Refused } from "onceward-client";
import { rateLimit } from "onceward-client/express";
import { attemptOf, idempotency } from "onceward-client/fetch";
import { FakeCluster } from "onceward-client/testing";
import { ADMITTED, BUSY, limited, listen, logged, mockNode, NEVER, nodes, PATIENT, refused, tally } from "./kit.mjs";

const byParity = (key) => (key % 2 ? refused() : ADMITTED);
const statusOf = (key) => (key % 2 ? 429 : 200);

test("a lone check goes alone, and those behind it ride in batches within the node's bounds", async (t) => {
  const mock = await mockNode(t, byParity);
  const request = limited(new Onceward(mock.url), PATIENT);
  assert.deepEqual(await tally(2_501, async (key) => (await request(key)) === statusOf(key)), { true: 2_501 });
  assert.deepEqual(mock.calls.map(({ path, keys }) => `${path} ${keys.length}`).sort(), ["batch 1000", "batch 1000", "batch 500", "check 1"].map((call) => `/v1/limits/${call}`));

  const wide = limited(new Onceward(mock.url), PATIENT, ["1/s", "1/min", "1/h", "1/d"]);
  assert.deepEqual(await tally(700, () => wide("€".repeat(170))), { 200: 700 });
  assert.ok(mock.calls.every(({ bytes }) => bytes <= 1 << 20));
});

test("each check of a real batch gets its own decision and headers, and a bad one fails alone", async () => {
  const paths = [];
  const noting = async (url, init) => {
    const response = await fetch(url, init);
    paths.push(`${new URL(url).pathname} ${response.status}`);
    return response;
  };
  for (const options of [{}, { fetch: noting }]) {
    const [onceward, key] = [new Onceward(nodes, { ...options, deadlineMs: 60_000 }), randomUUID()];
    await onceward.check("7/hour", key, 7);
    const good = Array.from({ length: 20 }, (_, index) => onceward.check(`${index + 1}/hour`, key, 1, { requestId: key }));
    const bad = [["missing", key], ["1/s", ""], ["1/s", "\ud800"], ["1/s", key, 1n]].map((check) => onceward.check(...check).catch((error) => error));
    for (const [index, { allowed, limit, headers }] of (await Promise.all(good)).entries()) {
      assert.deepEqual([allowed, limit, headers["ratelimit-limit"]], [index + 1 !== 7, index + 1, String(index + 1)]);
    }
    assert.deepEqual((await Promise.all(bad)).map((error) => (error instanceof Refused ? error.status : error.name)), [404, 400, 400, "TypeError"]);
  }
  assert.ok(paths.includes("/v1/limits/batch 200"), String(paths));
});

test("a slow check holds up neither its batch nor later ones, and a waiting begin holds up no check", async (t) => {
  let answer;
  const slow = new Promise((resolve) => (answer = resolve));
  const mock = await mockNode(t, (key) => (key === "slow" ? slow : ADMITTED), async ({ path }, response) => path.endsWith("begin") && (await slow) && response.writeHead(400).end());
  const onceward = new Onceward(mock.url, { deadlineMs: 60_000 });
  const request = limited(onceward, PATIENT);
  const begins = tally(40, () => onceward.once("ann", "k", assert.fail).catch(({ status }) => status));
  const [alone, inBatch, beside] = ["slow", "slow", "fast"].map(request);
  assert.deepEqual([await beside, await request("later")], [200, 200]);
  answer(refused());
  assert.deepEqual([await alone, await inBatch, await begins], [429, 429, { 400: 40 }]);
});

test("only the undecided checks of a batch go to the next node", async (t) => {
  const line = (index, answer) => `${JSON.stringify({ index, ...answer })}\n`;
  const dying = await mockNode(t, () => NEVER, ({ isBatch }, response) => {
    if (isBatch) response.setHeader("content-type", "application/x-ndjson").write(`${line(2, ADMITTED)}${line(0, BUSY)}{"index":1,`, () => response.destroy());
    return isBatch;
  });
  const next = await mockNode(t, () => refused());
  const request = limited(new Onceward([dying.url, next.url]), PATIENT);
  const [first, ...others] = ["first", "busy", "cut", "decided"].map(request);
  assert.deepEqual([await Promise.all(others), next.checks()], [[429, 429, 200], ["busy", "cut"]]);
  dying.server.close().closeAllConnections();
  assert.equal(await first, 429);
});

test("a frozen node doesn't cost later checks their timeout", async (t) => {
  // The clock stands still, so the moment for which a node is avoided doesn't end.
  t.mock.method(performance, "now", () => 1e6);
  let answer = ADMITTED;
  const [frozen, sound] = [await mockNode(t, () => answer), await mockNode(t, () => refused())];
  const request = limited(new Onceward([frozen.url, sound.url]), { timeoutMs: 500, failOpen: false });
  await request("later");
  answer = NEVER;
  assert.deepEqual([await request("first"), await request("later"), frozen.checks()], [429, 429, ["later", "first"]]);
});

test("a lone check is sent even if the process stalls past its deadline", async (t) => {
  // A minute passes between any two readings of the clock.
  let now = 0;
  t.mock.method(performance, "now", () => (now += 60_000));
  const onceward = new Onceward("http://fake", { fetch: async () => new Response(null, { status: 502 }) });
  await assert.rejects(onceward.check("api", "ann"), /status 502/);
});

test("a node without the route gets the checks singly over few connections, and is asked again after a minute", async (t) => {
  const mock = await mockNode(t, byParity, ({ isBatch }, response) => isBatch && response.writeHead(404).end());
  const request = limited(new Onceward(mock.url), PATIENT);
  const batches = () => mock.calls.filter(({ isBatch }) => isBatch).length;
  for (let round = 0; round < 2; round++) assert.deepEqual(await tally(200, async (key) => (await request(key)) === statusOf(key)), { true: 200 });
  assert.ok(batches() === 1 && mock.connections <= 34, `${batches()} batches, ${mock.connections} connections`);
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 61_000);
  await tally(3, request);
  assert.equal(batches(), 2);
});

test("batches shrink after a 413, and are taken apart after a 400", async (t) => {
  const small = await mockNode(t, () => refused(), ({ keys }, response) => keys.length > 30 && response.writeHead(413).end());
  assert.deepEqual(await tally(101, limited(new Onceward(small.url), PATIENT)), { 429: 101 });
  assert.equal(small.calls.filter(({ keys }) => keys.length === 25).length, 4);
  logged(t);
  const strict = await mockNode(t, () => refused(), ({ keys }, response) => keys.includes("3") && response.writeHead(400).end());
  assert.deepEqual(await tally(6, limited(new Onceward(strict.url), PATIENT)), { 429: 5, 503: 1 });
});

test("a handler behind a batch keeps the asynchronous context of its own request", async (t) => {
  const [storage, mock] = [new AsyncLocalStorage(), await mockNode(t, () => ADMITTED)];
  let arrived = 0;
  let start;
  const together = new Promise((resolve) => (start = resolve));
  const when = () => (++arrived === 5 && start(true), together);
  const app = express().use((request, _, next) => storage.run(request.url, next), rateLimit(new Onceward(mock.url), "api", { ...PATIENT, when }));
  const url = await listen(t, createServer(app.use((_, response) => response.send(storage.getStore()))));
  assert.deepEqual(await tally(5, async (index) => (await (await fetch(`${url}/${index}`)).text()) === `/${index}`), { true: 5 });
  assert.equal(mock.calls.length, 2);
});

test("after ten refusals, the middleware refuses by itself for 100 ms or the named wait", async (t) => {
  let now = 1e6;
  t.mock.method(performance, "now", () => now);
  const answers = { long: refused(), short: refused({ retry_after_ms: 30 }), degraded: refused({ degraded: "local" }) };
  const mock = await mockNode(t, (key) => answers[key] ?? ADMITTED);
  const request = limited(new Onceward(mock.url), PATIENT);
  const asked = async (key, count, ask = request) => {
    mock.calls.length = 0;
    for (let n = 0; n < count; n++) assert.equal(await ask(key), answers[key]?.status ?? 200);
    return mock.calls.length;
  };
  assert.deepEqual([await asked("long", 15), await asked("short", 15), await asked("degraded", 15), await asked("other", 15)], [10, 10, 15, 15]);
  now += 31;
  assert.deepEqual([await asked("long", 1), await asked("short", 1)], [0, 1]);
  now += 70;
  answers.long = ADMITTED;
  assert.equal(await asked("long", 1), 1);
  answers.long = refused();
  assert.equal(await asked("long", 15), 10);
  assert.equal(await asked("long", 15, limited(new Onceward(mock.url), { ...PATIENT, counts: [401] })), 15);
});

test("the fake cluster answers batches, and admits again at once after a reset", async () => {
  const cluster = new FakeCluster();
  cluster.limit("api", 3);
  const onceward = new Onceward("http://fake", { fetch: cluster.fetch });
  const request = limited(onceward, {}, "api");
  for (const round of [1, 2]) {
    assert.deepEqual(await tally(30, () => request("ann")), { 200: 3, 429: 27 });
    assert.equal(await onceward.once("ann", "k", () => round), round);
    await onceward.publish("shop", "order.paid", round, "event-1");
    assert.deepEqual(cluster.messages.get("shop"), [{ eventType: "order.paid", payload: round }]);
    cluster.reset();
  }
});

test("a node may have no scheme and a path, and any path and token are sent as fetch sends them", async (t) => {
  let authorization;
  const mock = await mockNode(t, null, (_, response) => ((authorization = response.req.headers.authorization), response.end(Buffer.of(255))));
  const response = await new Onceward(`${mock.url.slice("http://".length)}/behind/`, { token: "secret\n" }).request("GET", "/v1/ä b?c=d e");
  assert.deepEqual([mock.calls[0].path, authorization], ["/behind/v1/%C3%A4%20b?c=d%20e", "Bearer secret"]);
  assert.deepEqual([response.status, response.headers.get("onceward-node"), [...new Uint8Array(await response.arrayBuffer())]], [200, new URL(mock.url).port, [255]]);
});

test("a body arrives with every method", async (t) => {
  const mock = await mockNode(t, null, (_, response) => response.end());
  for (const method of ["POST", "put", "DELETE"]) await new Onceward(mock.url).request(method, "/", { name: "ä" });
  assert.deepEqual(mock.calls.map(({ bytes }) => bytes), [13, 13, 13]);
});

test("concurrent keys are begun and completed in batches, and a large response travels alone", async () => {
  const paths = [];
  const noting = (url, init) => paths.push(new URL(url).pathname) && fetch(url, init);
  const [onceward, account] = [new Onceward(nodes, { fetch: noting, deadlineMs: 60_000 }), randomUUID()];
  const results = Array.from({ length: 40 }, (_, index) => (index === 20 ? "x".repeat(20_000) : `result ${index}`));
  assert.deepEqual(await Promise.all(results.map((result, key) => onceward.once(account, `${key}`, () => result))), results);
  assert.deepEqual(await Promise.all(results.map((_, key) => onceward.once(account, `${key}`, assert.fail))), results);
  assert.ok(paths.includes("/v1/idempotency-batch") && paths.length < 60, String(paths));
});

test("a key is freed if the batch that began it loses its response", async () => {
  let isDown = true;
  const losing = async (url, init) => {
    const isBatch = String(url).endsWith("-batch");
    if (isDown && !isBatch && init.body.includes('"lost')) return new Response("{}", { status: 503 });
    const response = await fetch(url, init);
    if (isDown && isBatch) throw new TypeError(`lost: ${await response.text()}`);
    return response;
  };
  const [onceward, account] = [new Onceward(nodes, { fetch: losing, deadlineMs: 1_000 }), randomUUID()];
  const outcomes = await Promise.allSettled(["alone", "lost 1", "lost 2"].map((key) => onceward.once(account, key, () => "first")));
  assert.deepEqual(outcomes.slice(1).map(({ status }) => status), ["rejected", "rejected"]);
  isDown = false;
  const patient = new Onceward(nodes, { deadlineMs: 60_000 });
  assert.equal(await patient.once(account, "lost 1", () => "second", { waitMs: 20_000 }), "second");
});

test("a long text is sent raw, and in JSON after a proxy or a mock has refused that", async (t) => {
  const [result, account, cluster] = ['"€\n'.repeat(10_000), randomUUID(), new FakeCluster()];
  const refusing = (status) => (url, init) => (init.headers["content-type"] === "application/json" ? fetch(url, init) : new Response(null, { status }));
  for (const [send, expected] of [[fetch, "raw raw"], [refusing(415), "raw json json"], [refusing(403), "raw json json"], [cluster.fetch, "raw json json"]]) {
    const forms = [];
    const noting = (url, init) => (url.endsWith("/complete") && forms.push(init.headers["content-type"].endsWith("json") ? "json" : "raw"), send(url, init));
    const onceward = new Onceward(nodes, { fetch: noting, deadlineMs: 60_000 });
    for (const key of [randomUUID(), randomUUID()]) for (const work of [() => result, assert.fail]) assert.ok((await onceward.once(account, key, work)) === result);
    assert.equal(forms.join(" "), expected);
  }
  logged(t);
  const serializer = { stringify: String, parse: String };
  await assert.rejects(new Onceward(nodes).once(account, "half", () => `${result}\ud800`, { serializer }), { code: "answer_not_kept" });
});

test("a completion with events travels alone through a fetch that may trace it", async () => {
  const [cluster, batches] = [new FakeCluster(), []];
  const noting = (url, init) => (url.endsWith("-batch") && batches.push(init.body), cluster.fetch(url, init));
  const keyed = idempotency(new Onceward("http://fake", { fetch: noting }), { account: () => "ann" });
  const handler = keyed((request) => (attemptOf(request).publish("paid", {}), new Response()));
  await Promise.all(Array.from({ length: 20 }, (_, key) => handler(new Request("http://app", { method: "POST", headers: { "idempotency-key": `${key}` } }))));
  assert.deepEqual([cluster.messages.get("ann").length, batches.length > 0, batches.join().includes('"complete"')], [20, true, false]);
});
