// What a process remembers for the time when all nodes are down, and what it shares among its limiters.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { createServer } from "node:http";
import { test } from "node:test";
import { Onceward } from "onceward-client";
import { rateLimit } from "onceward-client/fetch";
import { fetch as fetchOfUndici, ProxyAgent } from "undici";
import { memory } from "./node_modules/onceward-client/src/checks/memory.js";
import { DEAD, limited, listen, logged, nodes, PATIENT, waitUntil } from "./kit.mjs";

const refuse = () => Promise.reject(Object.assign(new Error("down"), { code: "ECONNREFUSED" }));

test("the spellings of a rate and the clients of a cluster share a count, and other clusters don't", async (t) => {
  logged(t);
  const decisions = [];
  const status = (url, rate) => limited(new Onceward(url, { fetch: refuse }), { refusal: (_, decision) => void decisions.push(decision) }, rate)();
  assert.deepEqual([await status("a", "2/hour"), await status("a", "2 per hour"), await status("a", "2/h"), await status("b", "2/h")], [200, 200, 429, 200]);
  const [{ allowed, degraded, reason, limit, retryAfterMs }] = decisions;
  assert.deepEqual([allowed, degraded, reason, limit, retryAfterMs > 0 && retryAfterMs <= 3_600_000], [false, "local", "rate", 2, true]);
});

test("a key keeps the numbers of its own last result, and another gets those of its plan", async (t) => {
  logged(t);
  const [policy, spent] = [randomUUID(), "1/year"];
  let isDown = false;
  const onceward = new Onceward(nodes, { fetch: (url, init) => (isDown ? refuse() : fetch(url, init)), deadlineMs: 60_000 });
  t.after(() => onceward.close());
  await onceward.putPolicy(policy, { rate: "2/day", plans: { pro: { rate: "4/day" } }, overrides: { blocked: "deny" }, exempt: ["staff"] });
  await waitUntil(() => onceward.check(policy, "probe").catch(() => false));
  const request = (key, plan, limits = [policy]) => rateLimit(onceward, limits, { ...PATIENT, key: () => key, plan, scope: "" })(() => new Response())({}).then(({ status }) => status);
  // The policy takes nothing from a key that another limit refuses, and that doesn't make the key exempt.
  await onceward.check(spent, policy);
  assert.deepEqual([await request(policy, undefined, [policy, spent]), await request("ann"), await request("bob", "pro"), await request("staff"), await request("blocked")], [429, 200, 200, 200, 429]);
  isDown = true;
  for (const [key, plan, expected] of [["ann", undefined, 2], ["bob", undefined, 4], ["staff", undefined, 6], ["blocked", undefined, 0], ["new", undefined, 2], ["newer", "pro", 4], [policy, undefined, 2]]) {
    let passed = 0;
    for (let tries = 0; tries < 6; tries++) passed += (await request(key, plan)) === 200;
    assert.equal(passed, expected, key);
  }
});

test("behind undici's ProxyAgent, dead nodes are an outage, and a proxy that forbids the call is none", async (t) => {
  logged(t);
  for (const [answer, expected] of [["HTTP/1.1 502 Bad Gateway\r\n\r\n", [200, 429]], ["", [200, 429]], ["HTTP/1.1 407 Proxy Authentication Required\r\n\r\n", [503, 503]]]) {
    const dispatcher = new ProxyAgent(await listen(t, createServer().on("connect", (_, socket) => socket.on("error", () => {}).end(answer))));
    const onceward = new Onceward(DEAD.replace("http", "https"), { fetch: (url, init) => fetchOfUndici(url, { ...init, dispatcher }) });
    t.after(() => (onceward.close(), dispatcher.destroy()));
    const [request, key] = [limited(onceward, PATIENT), randomUUID()];
    assert.deepEqual([await request(key), await request(key)], expected, answer);
  }
});

test("the memory holds 50 000 keys, drops the least recently used, and no running count for a result", () => {
  const names = (prefix, length) => Array.from({ length }, (_, index) => prefix + index);
  const [results, counts] = [names("result", 60_000), names("count", 60_000)];
  const count = (name) => memory.count(name, 3_600_000, performance.now());
  count("attacker").used = 5;
  for (const name of results) (memory.remember(name, "header"), memory.recall("result0"));
  const kept = results.filter((name) => memory.recall(name)).length;
  assert.ok(kept > 49_000 && kept < 50_000, `${kept}`);
  assert.deepEqual([memory.recall("result0"), memory.recall("result1"), count("attacker").used], ["header", undefined, 5]);
  for (const name of counts) (count(name).used++, count("attacker"));
  assert.deepEqual([results.some((name) => memory.recall(name)), count("attacker").used, count("count11000").used, count("count10000").used], [false, 5, 1, 0]);
});
