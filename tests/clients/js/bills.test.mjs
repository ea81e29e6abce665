// With only the required options, a quota is charged for what the handler has done, and for nothing else.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer, get } from "node:http";
import { PassThrough } from "node:stream";
import { pipeline } from "node:stream/promises";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { createAdaptorServer } from "@hono/node-server";
import express from "express";
import { Hono } from "hono";
import { stream, streamSSE } from "hono/streaming";
import { Onceward, Unavailable } from "onceward-client";
import * as forExpress from "onceward-client/express";
import * as forFetch from "onceward-client/fetch";
import * as forHono from "onceward-client/hono";
import { FakeCluster } from "onceward-client/testing";
import OpenAI from "openai";
import { limited, listen, logged, nodes, PATIENT, tally, waitUntil } from "./kit.mjs";
import { STACKS } from "./stacks.mjs";

const onceward = new Onceward(nodes, { deadlineMs: 60_000 });
const POLICIES = {
  "bill-team": { algorithm: "calendar", rate: "10/month" },
  "bill-user": { algorithm: "calendar", rate: "2/month" },
  "bill-tokens": { algorithm: "calendar", rate: "1000000/month" },
  "bill-rate": { rate: "50/year" },
};
for (const [name, policy] of Object.entries(POLICIES)) {
  await onceward.putPolicy(name, policy);
  for (const node of nodes) await waitUntil(async () => (await new Onceward(node).request("POST", "/v1/limits/check", { checks: [{ policy: name, key: randomUUID() }] })).ok);
}

const used = async (policy, key) => (await onceward.usage(policy, key)).used;
/** Returns what a key has used once nothing is reserved. */
async function settled(policy, key) {
  await waitUntil(async () => (await onceward.usage(policy, key)).reserved === 0);
  return await used(policy, key);
}

/** A client whose checks reach a node, but get what `instead` returns as long as it returns anything. */
function lossy(instead, options) {
  const calls = [];
  const lose = async (url, init) => {
    const response = await fetch(url, { ...init, headers: { ...init.headers, "onceward-timeout-ms": "30000" } });
    calls.push({ operation: url.split("/").at(-1), body: JSON.parse(init.body ?? "{}"), status: response.status });
    return (/(check|batch)$/.test(url) && (await response.clone().text(), instead())) || response;
  };
  return { client: new Onceward(nodes, { fetch: lose, deadlineMs: 60_000, ...options }), calls };
}
const timedOut = () => new Response(null, { status: 504, headers: { "onceward-node": "1", "retry-after": "3600" } });
const lostFirst = (count) => () => {
  if (count-- > 0) throw new TypeError("fetch failed");
};

test("a check whose response is lost is charged once, alone and in a batch", async () => {
  for (const count of [1, 20]) {
    const [key, other] = [randomUUID(), randomUUID()];
    const { client } = lossy(lostFirst(2));
    await tally(count, () => client.check("bill-tokens", key, 100));
    const request = limited(lossy(lostFirst(2)).client, { ...PATIENT, cost: 100 }, "bill-tokens");
    assert.deepEqual(await tally(count, () => request(other)), { 200: count });
    assert.deepEqual([await used("bill-tokens", key), await used("bill-tokens", other)], [100 * count, 100 * count]);
  }
});

test("only a check with a stored policy and no id of its caller gets a retry id", async () => {
  const [key, { client, calls }] = [randomUUID(), lossy(() => {})];
  await client.check("5/hour", key);
  await client.check("bill-team", key, 1, { requestId: "mine" });
  await client.check("bill-team", key);
  await client.checkAll([{ policy: "5/hour", key }, { policy: "bill-team", key }]);
  const ids = calls.map(({ body }) => body.retry_id);
  assert.deepEqual([ids.map(Boolean), ids[2] === ids[3]], [[false, false, true, true], false]);
});

test("a check whose outcome stays unknown is refunded, except under a known rate", async (t) => {
  logged(t);
  const limitsOf = (key) => [{ policy: "bill-rate", key, reserve: false }, { policy: "bill-team", key, reserve: false }];
  for (const ask of [
    (client, key) => assert.rejects(client.checkAll(limitsOf(key)), Unavailable),
    (client, key) => assert.rejects(client.reserve([...limitsOf(key), { policy: "bill-tokens", key }], assert.fail), Unavailable),
    async (client, key) => assert.equal(await limited(client, PATIENT, ["bill-rate", "bill-team"])(key), 503),
    async (client, key) => assert.equal(await limited(client, { ...PATIENT, reserve: { "bill-tokens": 9 } }, ["bill-rate", "bill-team"])(key), 503),
  ]) {
    await onceward.check("bill-rate", randomUUID());
    const [key, { client, calls }] = [randomUUID(), lossy(timedOut)];
    await ask(client, key);
    await waitUntil(() => calls.some(({ operation, status }) => operation === "refund" && status === 200));
    assert.deepEqual([await used("bill-team", key), await settled("bill-tokens", key)], [0, 0]);
    assert.deepEqual(calls.filter(({ operation }) => operation === "refund").map(({ body }) => body.policy), ["bill-team"]);
  }
});

test("a request that fails open pays what its handler has cost", async (t) => {
  logged(t);
  const key = randomUUID();
  let isDown = true;
  const cut = async (url, init) => {
    const response = url.endsWith("livez") || (await fetch(url, { ...init, headers: { ...init.headers, "onceward-timeout-ms": "30000" } }));
    if (isDown) throw Object.assign(new Error("cut"), { code: response === true ? "ECONNREFUSED" : "ECONNRESET" });
    return response;
  };
  const layersOf = ({ rateLimit }) => [rateLimit(new Onceward(nodes[0], { fetch: cut }), "bill-team", { ...PATIENT, key: () => key, reserve: { "bill-tokens": 4_000 }, failOpen: true })];
  const url = await listen(t, STACKS.Express(layersOf, (costOf) => ((isDown = false), costOf().set(10), {})));
  assert.equal((await fetch(url)).status, 200);
  assert.deepEqual([await settled("bill-tokens", key), await used("bill-team", key)], [10, 1]);
});

for (const [name, stack] of Object.entries(STACKS)) {
  const post = (url, headers, body = "{}") => fetch(url, { method: "POST", headers, body }).then(async (response) => (await response.arrayBuffer(), response));

  test(`${name} charges no quota for the 500 of two layers`, async (t) => {
    logged(t);
    const key = randomUUID();
    const layersOf = ({ rateLimit, idempotency }) => [
      rateLimit(onceward, "bill-team", { ...PATIENT, key: () => key }),
      ...["a", "b"].map((scope) => idempotency(onceward, { account: () => key, scope })),
    ];
    const url = await listen(t, await stack(layersOf, () => ({ status: 500 })));
    assert.deepEqual([(await post(url, { "idempotency-key": "k" })).status, await used("bill-team", key)], [500, 0]);
  });

  test(`in ${name}, a 401, a 429 and a 5xx cost a rate but no quota, unless the client has left`, async (t) => {
    logged(t);
    for (const more of [{}, { slots: "slots" }]) {
      const [key, leaving] = [randomUUID(), new AbortController()];
      let handle;
      const url = await listen(t, await stack(({ rateLimit }) => [rateLimit(onceward, ["bill-team", "bill-rate"], { ...PATIENT, key: () => key, ...more })], (...given) => handle(...given)));
      for (const [status, bill] of [[401, 0], [429, 0], [500, 0], [503, 0], [undefined, 0], [200, 1], [403, 2]]) {
        handle = () => (status ? { status } : assert.fail());
        await post(url).catch(() => {});
        assert.equal(await used("bill-team", key), bill, `${status}`);
      }
      const ended = Promise.withResolvers();
      handle = async (_, left) => (leaving.abort(), await left, ended.resolve(), { status: 500 });
      await assert.rejects(fetch(url, { signal: leaving.signal }));
      await ended.promise;
      await waitUntil(async () => (await used("slots", key)) === 0);
      handle = () => ({ status: 500 });
      await post(url);
      assert.deepEqual([await used("bill-team", key), (await onceward.usage("bill-rate", key)).remaining], [3, 41]);
    }
  });

  /** Returns the URL of a route that reserves 4000, and a function for its bill. */
  const reserving = async (t, handle, more) => {
    const key = randomUUID();
    const layersOf = ({ rateLimit }) => [rateLimit(onceward, [], { ...PATIENT, key: () => key, reserve: { "bill-tokens": 4_000 }, ...more })];
    return [await listen(t, await stack(layersOf, handle)), () => settled("bill-tokens", key), key];
  };

  test(`under reserve, ${name} charges the cost that was set, or the estimate for a success`, async (t) => {
    logged(t);
    const broken = async (write) => {
      write("data: 1\n\n");
      await sleep(20);
      throw new Error("the upstream broke off");
    };
    for (const [handle, expected, more] of [
      [() => ({}), 4_000],
      ...[302, 400, 503].map((status) => [() => ({ status }), 0]),
      [() => assert.fail(), 0],
      [() => ({ status: 400 }), 4_000, { counts: [400] }],
      [(costOf) => (costOf().set(10), { status: 503 }), 10],
      [(costOf) => (costOf().set(10), assert.fail()), 10],
      [(costOf) => (costOf().set(10), { events: broken }), 10],
      [() => ({ events: broken }), 4_000],
      [() => ({ events: () => broken(() => {}) }), 0],
      [(costOf) => (costOf().set(10), { events: () => broken(() => {}) }), 10],
    ]) {
      const [url, bill] = await reserving(t, handle, more);
      await post(url).catch(() => {});
      assert.equal(await bill(), expected, String(handle));
    }
  });

  test(`${name} charges the real cost if OpenAI's SDK hangs up after the last event`, async (t) => {
    for (const [before, after, expected] of [[10, undefined, 10], [undefined, 10, 10], [undefined, undefined, 4_000]]) {
      const handle = (costOf) => ({
        async events(write, left) {
          write(`data: ${JSON.stringify({ choices: [{ index: 0, delta: { content: "hi" }, finish_reason: "stop" }] })}\n\n`);
          if (before) costOf().set(before);
          write("data: [DONE]\n\n");
          await left;
          await sleep(20);
          if (after) costOf().set(after);
        },
      });
      const [baseURL, bill] = await reserving(t, handle);
      const stream = await new OpenAI({ baseURL, apiKey: "none" }).chat.completions.create({ model: "m", messages: [], stream: true });
      for await (const { choices } of stream) if (choices[0].finish_reason) break;
      assert.equal(await bill(), expected);
    }
  });

  test(`in ${name}, a client that hangs up before any status pays the cost or the estimate`, async (t) => {
    for (const [cost, expected] of [[10, 10], [undefined, 4_000]]) {
      const leaving = new AbortController();
      const [url, bill] = await reserving(t, async (costOf, left) => {
        leaving.abort();
        await left;
        await sleep(20);
        if (cost) costOf().set(cost);
        return { status: 500 };
      });
      await assert.rejects(fetch(url, { signal: leaving.signal }));
      assert.equal(await bill(), expected);
    }
  });
}

test("a handler of Express may set the cost right after the end, and loses its slot at a hang-up", async (t) => {
  const [key, leaving] = [randomUUID(), new AbortController()];
  const app = express().use(forExpress.rateLimit(onceward, [], { ...PATIENT, key: () => key, slots: "slots", reserve: { "bill-tokens": 4_000 } }));
  app.get("/ended", (request, response) => (response.end(), forExpress.costOf(request).set(10)));
  app.get("/left", async (request, response) => {
    forExpress.costOf(request).set(1);
    leaving.abort();
    await waitUntil(async () => (await used("slots", key)) === 0);
    forExpress.costOf(request).set(20);
    response.end();
  });
  const url = await listen(t, createServer(app));
  await (await fetch(`${url}/ended`)).text();
  await assert.rejects(fetch(`${url}/left`, { signal: leaving.signal }));
  assert.equal(await settled("bill-tokens", key), 30);
});

test("work without a cost pays nothing, whatever it throws", async () => {
  for (const error of [new Error("Premature close"), AbortSignal.abort().reason]) {
    const key = randomUUID();
    await assert.rejects(onceward.reserve([{ policy: "bill-tokens", key, cost: 4_000 }, { policy: "bill-team", key, reserve: false }], () => Promise.reject(error)));
    assert.deepEqual([await settled("bill-tokens", key), await used("bill-team", key)], [0, 0]);
  }
});

test("a cost above the limit is refused for good", async () => {
  for (const cost of [51, 1e13]) {
    const response = await forFetch.rateLimit(onceward, "bill-rate", { ...PATIENT, key: () => "large", cost: () => cost })(assert.fail)(new Request("http://app"));
    assert.deepEqual([response.status, response.headers.get("retry-after"), (await response.text()).includes("does not help")], [429, null, true]);
  }
});

test("the frameworks' own streams cost nothing if they fail before their first byte", { concurrency: true }, async (t) => {
  logged(t);
  const reserve = { "bill-tokens": 4_000 };
  const inExpress = (send) => (options, events) =>
    createServer(express().set("env", "test").use(forExpress.rateLimit(onceward, [], options), (_, response, next) => send(events, response).catch(next)));
  const servers = {
    pipeline: inExpress((events, response) => pipeline(events, response).catch(() => {})),
    flushHeaders: inExpress(async (events, response) => {
      response.flushHeaders();
      for await (const event of events) response.write(event);
    }),
    streamSSE(options, events) {
      const send = async (writer) => {
        for await (const event of events) await writer.write(event);
      };
      return createAdaptorServer(new Hono().all("*", forHono.rateLimit(onceward, [], options), (context) => streamSSE(context, send)));
    },
  };
  async function* failing(chunks) {
    yield* chunks;
    await sleep(20);
    throw new Error("the upstream has failed");
  }
  const stories = Object.entries(servers).flatMap(([name, serverOf]) => [[name, serverOf, [], 0], [name, serverOf, ["data: 1\n\n"], 4_000]]);
  await Promise.all(stories.map(([name, serverOf, chunks, expected]) => t.test(`${name}, ${chunks.length} chunks`, async (t) => {
    const key = randomUUID();
    const url = await listen(t, await serverOf({ ...PATIENT, key: () => key, reserve }, failing(chunks)));
    await fetch(url).then((response) => response.text()).catch(() => {});
    assert.equal(await settled("bill-tokens", key), expected);
  })));
});

test("a client that closes or resets its connection before the first byte of a pipeline pays the estimate", async (t) => {
  await Promise.all(["destroy", "resetAndDestroy"].map(async (leave) => {
    const key = randomUUID();
    const app = express().use(forExpress.rateLimit(onceward, [], { ...PATIENT, key: () => key, reserve: { "bill-tokens": 4_000 } }));
    app.use((_, response) => (response.flushHeaders(), pipeline(new PassThrough(), response).catch(() => {})));
    const [{ socket }] = await once(get(await listen(t, createServer(app))), "response");
    socket[leave]();
    assert.equal(await settled("bill-tokens", key), 4_000, leave);
  }));
});

test("Hono's stream() hides an exception, so it pays the estimate unless onError sets the cost", async () => {
  for (const [onError, expected] of [[() => {}, 4_000], [(context) => forHono.costOf(context).set(0), 0]]) {
    const key = randomUUID();
    const limit = forHono.rateLimit(onceward, [], { ...PATIENT, key: () => key, reserve: { "bill-tokens": 4_000 } });
    const app = new Hono().all("*", limit, (context) => stream(context, () => Promise.reject(new Error("503")), () => onError(context)));
    await (await app.request("/")).text();
    assert.equal(await settled("bill-tokens", key), expected);
  }
});

test("an empty text is a success", async () => {
  const key = randomUUID();
  const handler = forFetch.rateLimit(onceward, [], { ...PATIENT, key: () => key, reserve: { "bill-tokens": 4_000 } })(() => new Response(""));
  await (await handler(new Request("http://app"))).text();
  assert.equal(await settled("bill-tokens", key), 4_000);
});

test("the fake refunds a replay too, and a rate needs no further call", async (t) => {
  for (const [policy, expected] of [["bill-team", ["check", "check", "refund"]], ["bill-rate", ["check", "check"]]]) {
    const [cluster, calls] = [new FakeCluster(), []];
    const fake = new Onceward("http://fake", { fetch: (url, init) => (calls.push(...(url.match(/(?<=limits\/)\w+$/) ?? [])), cluster.fetch(url, init)) });
    await fake.putPolicy(policy, POLICIES[policy]);
    const url = await listen(t, STACKS.Express(({ rateLimit, idempotency }) => [rateLimit(fake, policy, { key: () => "ann" }), idempotency(fake, { account: () => "ann" })], () => ({})));
    for (let sent = 0; sent < 2; sent++) await fetch(url, { method: "POST", headers: { "idempotency-key": "k" } });
    assert.deepEqual([calls, (await fake.usage(policy, "ann")).used], [expected, policy === "bill-team" ? 1 : 2]);
  }
});
