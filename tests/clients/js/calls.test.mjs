// Checks, work that runs once, and calls to other APIs.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { CompletionPending, fetchOnce, Onceward, ResultNotKept, Unavailable } from "onceward-client";

const nodes = process.env.ONCEWARD_NODES.split(" ");
const onceward = new Onceward(nodes, { deadlineMs: 30_000 });
const never = () => assert.fail("the work ran again");
const state = async (account) => (await (await onceward.request("GET", `/v1/idempotency/${account}/k`)).json()).state ?? "free";

async function waitFor(wanted, account) {
  for (let tries = 0; (await state(account)) !== wanted; tries++) {
    assert.ok(tries < 2_000, `the key is not ${wanted}`);
    await sleep(20);
  }
}

/** A server that gives its answers in turn, repeats the last one, and records the requests. A function answers by itself. */
async function api(t, ...answers) {
  const requests = [];
  const server = createServer(async (request, response) => {
    const answer = answers[Math.min(requests.length, answers.length - 1)];
    requests.push({ headers: request.headers, body: String(await buffer(request)) });
    if (typeof answer === "function") answer(response);
    else response.writeHead(answer[0], answer[1]).end(answer[2]);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return { url: `http://127.0.0.1:${server.address().port}`, requests };
}

test("a check has a request id only if the caller gives one", async (t) => {
  const { url, requests } = await api(t, [200, {}, '{"results": [{"allowed": true}]}']);
  await new Onceward(url).check("api", "ann");
  await new Onceward(url).check("api", "ann", 1, { requestId: "r1" });
  assert.deepEqual(requests.map(({ body }) => JSON.parse(body).request_id), [undefined, "r1"]);
});

test("several limits are one decision with limit, reset and headers", async () => {
  const key = randomUUID();
  const limits = [{ policy: "100 per day", key }, { policy: "5/hour", key, cost: 3 }];
  const first = await onceward.checkAll(limits);
  assert.deepEqual([first.allowed, first.limit, first.remaining, first.headers["ratelimit-limit"]], [true, 5, 2, "5"]);
  assert.ok(first.resetAfterMs > 3_000_000);
  const second = await onceward.checkAll(limits);
  assert.deepEqual([second.allowed, second.results.map(({ remaining }) => remaining)], [false, [99, 2]]);
  assert.ok(second.headers["retry-after"] * 1_000 >= second.retryAfterMs && second.retryAfterMs > 0);
});

test("a node that asks to wait, or dies while it answers, is followed by the next", async (t) => {
  const busy = await api(t, [503, { "retry-after": 3_600 }]);
  const dying = await api(t, (response) => response.write('{"results":', () => response.destroy()));
  assert.ok((await new Onceward([busy.url, dying.url, ...nodes], { deadlineMs: 30_000 }).check("1/h", randomUUID())).allowed);
});

test("the first caller and a replay get the same value", async () => {
  class Receipt {
    at = new Date(5);
  }
  const usual = { at: new Date(), more: [2n ** 70n, new Map([[1, new Set([NaN])]]), Buffer.from([255]), Uint8Array.of(1), { $type: "Date", value: 1 }] };
  const serializer = { stringify: (receipt) => String(receipt.at.getTime()), parse: (text) => Object.assign(new Receipt(), { at: new Date(Number(text)) }) };
  const cases = [[usual, usual], [undefined, undefined], [null, null], [{ a: undefined }, {}], [new Receipt(), { at: new Date(5) }], [new Receipt(), new Receipt(), { serializer }]];
  for (const [result, value, options] of cases) {
    const account = randomUUID();
    assert.deepEqual(await onceward.onceOutcome(account, "k", () => result, options), { value, replayed: false });
    assert.deepEqual(await onceward.onceOutcome(account, "k", never, options), { value, replayed: true });
  }
});

test("plain JSON is stored as release 2f53880 stores it", async () => {
  const account = randomUUID();
  await onceward.once(account, "k", () => ({ paid: [1] }));
  const replay = await onceward.request("POST", "/v1/idempotency/begin", { account, key: "k", fingerprint: "-" });
  assert.deepEqual((await replay.json()).response, { status: 200, headers: { "content-type": "application/json" }, body: '{"paid":[1]}' });
});

test("work whose result cannot be stored is still done", async () => {
  const circular = {};
  circular.self = circular;
  for (const result of [circular, "x".repeat(300_000), "x".repeat(3_000_000)]) {
    const account = randomUUID();
    await assert.rejects(onceward.once(account, "k", () => result), (error) => error instanceof ResultNotKept && error.result === result);
    assert.equal(await state(account), "completed");
    await assert.rejects(onceward.once(account, "k", never), ResultNotKept);
  }
});

test("the lease does not prolong the deadline", async (t) => {
  // A client that went on for the lease would get the second answer.
  const { url } = await api(t, [503, { "retry-after": 2 }], [400]);
  await assert.rejects(new Onceward(url, { deadlineMs: 1_000 }).once("ann", "k", never, { leaseMs: 3_600_000 }), Unavailable);
});

test("waiting for another attempt may take longer than the deadline", async () => {
  const account = randomUUID();
  const first = onceward.once(account, "k", () => sleep(4_000, "first"));
  await waitFor("in_progress", account);
  assert.equal(await onceward.once(account, "k", never, { deadlineMs: 3_000 }), await first);
});

/** A client whose first `operation` gets a 504 after its deadline. It reaches its node only if it `arrives`. */
function lossy(t, operation, arrives) {
  let isLost = false;
  const lose = async (url, init) => {
    if (isLost || !url.endsWith(operation)) return await fetch(url, init);
    isLost = true;
    if (arrives) await (await fetch(url, init)).text();
    const now = performance.now.bind(performance);
    t.mock.method(performance, "now", () => now() + 30_000);
    return new Response(null, { status: 504 });
  };
  return new Onceward(nodes[0], { fetch: lose, deadlineMs: 30_000 });
}

test("a key whose begin got no answer is freed", async (t) => {
  const account = randomUUID();
  await assert.rejects(lossy(t, "begin", true).once(account, "k", never), Unavailable);
  await waitFor("free", account);
});

test("a key whose lease ends before its begin is confirmed needs no person", async () => {
  const account = randomUUID();
  let isLost = false;
  const late = async (url, init) => {
    if (isLost) return await fetch(url, init);
    isLost = true;
    await (await fetch(url, init)).text();
    await waitFor("indeterminate", account);
    return new Response(null, { status: 504 });
  };
  await assert.rejects(new Onceward(nodes[0], { fetch: late, deadlineMs: 60_000 }).once(account, "k", never, { leaseMs: 100 }), Unavailable);
  assert.equal(await onceward.once(account, "k", () => "paid"), "paid");
});

test("with takeover, work that throws ends its lease, also behind a slow renewal", async (t) => {
  // Renewals keep no process alive, but a server does.
  await api(t);
  const [account, leases, calls] = [randomUUID(), [], new EventEmitter()];
  const slow = async (url, init) => {
    const leaseMs = url.endsWith("extend") && JSON.parse(init.body).lease_ms;
    if (leaseMs > 100 && calls.emit("renewal")) await sleep(200);
    if (leaseMs) leases.push(leaseMs);
    return await fetch(url, init);
  };
  const options = { onLeaseExpiry: "takeover", leaseMs: 3_000 };
  await assert.rejects(new Onceward(nodes, { fetch: slow, deadlineMs: 30_000 }).once(account, "k", () => once(calls, "renewal").then(never), options), /ran again/);
  assert.deepEqual([leases[0], leases.at(-1)], [3_000, 100]);
  options.leaseMs = 3_600_000;
  await assert.rejects(onceward.once(account, "k", never, options), /ran again/);
  assert.equal(await onceward.once(account, "k", () => "paid", { ...options, leaseMs: 1_000 }), "paid");
});

test("a result that no node confirmed is stored later", async (t) => {
  const account = randomUUID();
  await assert.rejects(lossy(t, "complete", false).once(account, "k", () => "paid"), (error) => error instanceof CompletionPending && error.result === "paid");
  assert.equal(await onceward.once(account, "k", never), "paid");
});

test("the caller's key and headers are kept in every form", async (t) => {
  const { url, requests } = await api(t, [503], [201]);
  const headers = { "IDEMPOTENCY-Key": "job-7", "x-own": "1" };
  for (const form of [headers, Object.entries(headers), new Headers(headers)]) await fetchOnce(url, { method: "POST", headers: form, body: "pay" });
  await fetchOnce(new Request(url, { method: "POST", headers, body: "pay" }));
  assert.deepEqual(requests.map(({ headers, body }) => [headers["idempotency-key"], headers["x-own"], body]), Array(5).fill(["job-7", "1", "pay"]));
});

test("the caller's signal ends a try, a backoff, and the reading of the response", async (t) => {
  const reason = new Error("the user has left");
  for (const answer of [() => {}, (response) => response.writeHead(503, { "retry-after": 20 }).end(), (response) => response.write("begun")]) {
    const controller = new AbortController();
    const { url, requests } = await api(t, (response) => {
      answer(response);
      setTimeout(() => controller.abort(reason), 50);
    });
    await assert.rejects(fetchOnce(url, { signal: controller.signal }).then((response) => response.text()), (error) => error === reason || error.name === "AbortError");
    assert.equal(requests.length, 1);
  }
});

test("each retry and each run of a job uploads the same bytes", async (t) => {
  const { url, requests } = await api(t, [503], [201]);
  const body = new FormData();
  body.set("file", new Blob(["content"]), "a.txt");
  await fetchOnce(url, { method: "POST", body });
  await fetchOnce(new Request(url, { method: "POST", body }));
  assert.deepEqual([requests.length, new Set(requests.map(({ headers, body }) => headers["content-type"] + body)).size], [3, 1]);
  assert.equal(await (await new Response(requests[0].body, { headers: requests[0].headers }).formData()).get("file").text(), "content");
});

test("a body that can be read only once is sent again", async (t) => {
  const { url, requests } = await api(t, [503], [201]);
  await fetchOnce(url, { method: "POST", body: new Blob(["pay"]).stream(), duplex: "half" });
  assert.deepEqual(requests.map(({ body }) => body), ["pay", "pay"]);
});

test("a date in Retry-After counts like its seconds", async (t) => {
  const { url, requests } = await api(t, [503, { "retry-after": new Date(Date.now() + 3_600_000).toUTCString() }], [503, { "retry-after": new Date(0).toUTCString() }], [503, { "retry-after": "soon" }], [201]);
  await assert.rejects(fetchOnce(url), Unavailable);
  assert.deepEqual([requests.length, (await fetchOnce(url)).status], [1, 201]);
});

test("a response that no retry changes is final", async (t) => {
  const replayed = { "Idempotent-Replayed": "true" };
  for (const final of [[500, replayed], [429, replayed], [409, {}, '{"code": "indeterminate"}'], [409, {}, '{"code": "answer_not_kept"}']]) {
    const { url } = await api(t, [500], final, [201]);
    assert.equal((await fetchOnce(url)).status, final[0]);
  }
});
