// Overload is not an outage: requests pass unchecked only if no node answers at all.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import dns from "node:dns";
import { once } from "node:events";
import { test } from "node:test";
import { promisify } from "node:util";
import { Onceward } from "onceward-client";
import { BUSY, DEAD, limited, listen, logged, loggedRarely, mockNode, NEVER, nodes, PATIENT, refused, tally, waitUntil } from "./kit.mjs";

const TRANSPORTS = { "node:http": {}, "a given fetch": { fetch: (...request) => fetch(...request) } };
const stall = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

for (const [transport, options] of Object.entries(TRANSPORTS)) {
  test(`5000 simultaneous checks of an empty bucket admit none while the loop stalls, with ${transport}`, async (t) => {
    logged(t);
    const key = randomUUID();
    await new Onceward(nodes, { deadlineMs: 30_000 }).check("1/hour", key);
    const request = limited(new Onceward(nodes, options));
    setImmediate(stall, 2_000);
    const statuses = await tally(5_000, () => request(key));
    assert.ok(statuses[200] === undefined && statuses[429] > 0, JSON.stringify(statuses));
  });

  test(`a loop that stalls in every turn is no outage, with ${transport}`, async (t) => {
    const { url } = await mockNode(t, () => refused());
    const stalls = setInterval(stall, 1, 60);
    t.after(() => clearInterval(stalls));
    assert.equal(await limited(new Onceward(url, options), { timeoutMs: 50 })(), 429);
  });

  test(`a kept connection that the node has closed is no outage, with ${transport}`, async (t) => {
    const { url, server } = await mockNode(t, () => refused());
    const request = limited(new Onceward(url, options), PATIENT);
    for (let round = 0; round < 3; round++) {
      assert.deepEqual(await tally(3, () => request(`key-${round}`)), { 429: 3 });
      await new Promise(setImmediate);
      server.closeAllConnections();
    }
  });

  test(`dead nodes and a proxy's 502 are an outage, which is logged once, with ${transport}`, async (t) => {
    const lines = loggedRarely(t);
    const proxy = await mockNode(t, null, (_, response) => (response.removeHeader("onceward-node"), response.writeHead(502).end()));
    const resetting = await mockNode(t, null, (_, response) => response.destroy());
    const onceward = new Onceward([DEAD, proxy.url, resetting.url], options);
    const request = limited(onceward, PATIENT);
    // The fallback lets each key pass once.
    for (const status of [200, 429]) assert.deepEqual(await tally(1_500, request), { [status]: 1_500 });
    assert.equal(lines.length, 1);
    assert.match(lines[0], /no node answers.*127\.0\.0\.1:2: .*ECONNREFUSED.*status 502/);
    assert.equal(await limited(onceward, { ...PATIENT, failOpen: false })(), 503);
  });
}

test("a stall while a name's first address accepts a connection fails no call", async (t) => {
  const { url } = await mockNode(t, () => refused());
  t.mock.method(dns, "lookup", (_name, _options, done) => done(null, [{ address: "127.0.0.1" }, { address: "127.0.0.2" }]));
  const stallAfterConnect = ({ socket }) => socket.on("connectionAttempt", () => process.nextTick(stall, 300));
  subscribe("net.client.socket", stallAfterConnect);
  t.after(() => unsubscribe("net.client.socket", stallAfterConnect));
  assert.equal((await new Onceward(url.replace("127.0.0.1", "localhost"), { deadlineMs: 30_000 }).check("api", "ann")).allowed, false);
});

test("a node's 503 never opens the door, even if the other nodes are dead", async (t) => {
  logged(t);
  const busyLines = await mockNode(t, () => BUSY);
  const busyCalls = await mockNode(t, null, (_, response) => response.writeHead(503).end());
  for (const { url } of [busyLines, busyCalls]) assert.deepEqual(await tally(100, limited(new Onceward([DEAD, url, DEAD]), PATIENT)), { 503: 100 });
});

test("a node that answers on another connection is not silent", async (t) => {
  logged(t);
  const { url } = await mockNode(t, (key) => (key === "slow" ? NEVER : refused()));
  const request = limited(new Onceward(url), { timeoutMs: 300 });
  let status;
  request("slow").then((result) => (status = result));
  await waitUntil(async () => (await request(randomUUID())) && status);
  assert.equal(status, 503);
});

test("checks beyond the queue's bound get 503", async (t) => {
  logged(t);
  const { url } = await mockNode(t, () => refused());
  assert.deepEqual(await tally(10_050, limited(new Onceward(url), PATIENT)), { 429: 10_000, 503: 50 });
});

test("the first request after an outage is checked", async (t) => {
  logged(t);
  const { url, server } = await mockNode(t, () => refused());
  await once(server.close(), "close");
  const request = limited(new Onceward(url), { ...PATIENT, failOpen: true });
  assert.deepEqual([await request(), await request()], [200, 200]);
  await listen(t, server, new URL(url).port);
  assert.equal(await request(), 429);
});

test("frozen nodes let the queue pass, get only probes, and are heard when they thaw", async (t) => {
  logged(t);
  let thaw;
  const thawed = new Promise((resolve) => (thaw = resolve));
  const frozen = await Promise.all([1, 2, 3].map(() => mockNode(t, () => thawed)));
  const request = limited(new Onceward(frozen.map(({ url }) => url)), { timeoutMs: 200, failOpen: true });
  assert.deepEqual(await tally(3_000, request), { 200: 3_000 });
  assert.deepEqual(await tally(100, () => request("later")), { 200: 100 });
  assert.ok(!frozen.some((node) => node.checks().includes("later")));
  thaw(refused());
  await waitUntil(async () => (await request()) === 429);
});

test("a failure of a given fetch is no outage", async (t) => {
  const lines = logged(t);
  const failing = (code) => new TypeError("fetch failed", { cause: Object.assign(new Error(code), { code }) });
  for (const error of [...["EMFILE", "EADDRNOTAVAIL", "ENOBUFS"].map(failing), new TypeError("x is not a function")]) {
    assert.equal(await limited(new Onceward("http://fake", { fetch: () => Promise.reject(error) }))(), 503);
  }
  assert.match(lines[0], /EMFILE/);
});

/** Runs a module that has `request` for this node, in a process with few file descriptors. Returns what it prints. */
async function inProcess(node, code, ...options) {
  const module = `import { Onceward } from "onceward-client"; import { limited } from "./kit.mjs";
    const request = limited(new Onceward("${node}"), { timeoutMs: 100 }); ${code}`;
  const command = ["-c", 'ulimit -n 128; exec "$@"', "sh", process.execPath, ...options, "--input-type=module", "--eval", module];
  return (await promisify(execFile)("sh", command, { timeout: 60_000, env: { ...process.env, UV_THREADPOOL_SIZE: "1" } })).stdout.trim();
}

test("a process without file descriptors admits nothing", async (t) => {
  const { url } = await mockNode(t, () => refused());
  const code = `import { openSync } from "node:fs"; new Response(); console.warn(); process.stdout.write("");
    try { for (;;) openSync("/dev/null"); } catch { console.log(String(await request())); }`;
  for (const node of [url, url.replace("127.0.0.1", "localhost")]) assert.equal(await inProcess(node, code), "503", node);
});

test("a name that waits for a full thread pool is no outage", async (t) => {
  const { url } = await mockNode(t, () => refused());
  // Opening a pipe blocks the only thread until the pipe has a writer.
  const code = `import { execFileSync } from "node:child_process"; import fs from "node:fs";
    const pipe = "pipe-${randomUUID()}";
    execFileSync("mkfifo", [pipe]);
    fs.open(pipe, () => fs.rmSync(pipe));
    console.log(String(await request()));
    fs.openSync(pipe, "r+");`;
  assert.equal(await inProcess(url.replace("127.0.0.1", "localhost"), code), "503");
});

test("a kept connection doesn't keep the process alive", async (t) => {
  const { url, server } = await mockNode(t, () => refused());
  server.keepAliveTimeout = 0;
  assert.equal(await inProcess(url, `console.log(String((await new Onceward("${url}", { deadlineMs: 60000 }).check("api", "ann")).allowed));`), "false");
});

test("in Cloudflare Workers, no check waits for the call of another", async (t) => {
  const mock = await mockNode(t, () => refused());
  const code = `const onceward = new Onceward("${mock.url}", { deadlineMs: 60000 });
    await Promise.all(["a", "b", "c"].map((key) => onceward.check("api", key)));
    console.log(await limited(new Onceward("${DEAD}"), { timeoutMs: 60000 })() + "");`;
  assert.equal(await inProcess(mock.url, code, "--conditions=workerd"), "200");
  assert.deepEqual(mock.calls.map(({ path }) => path), Array(3).fill("/v1/limits/check"));
});
