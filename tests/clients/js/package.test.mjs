// The package as a user gets it: its installation, its README, and the setup of its middleware.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import express from "express";
import Fastify from "fastify";
import { Onceward } from "onceward-client";
import * as forExpress from "onceward-client/express";
import * as forFastify from "onceward-client/fastify";
import * as forFetch from "onceward-client/fetch";
import { FakeCluster } from "onceward-client/testing";

const nodes = process.env.ONCEWARD_NODES.split(" ");
const README = readFileSync("node_modules/onceward-client/README.md", "utf8");
const TSC = join(process.env.ONCEWARD_SDK_JAVASCRIPT, "node_modules/@typescript/native/bin/tsc");
const PNPM = join(process.env.ONCEWARD_SDK_JAVASCRIPT, "node_modules/pnpm/bin/pnpm.mjs");

const blocks = (heading) => [...README.split(`# ${heading}`)[1].split("\n##")[0].matchAll(/```js\n(.*?)```/gs)].map(([, code]) => code);
const run = (cwd, program, ...options) => execFileSync(program, options, { cwd, encoding: "utf8" }).trim();
const evaluate = (code) => run(".", process.execPath, "--input-type=module", "--eval", code);

/** What stands before and behind the lines of the README. It leaves a function `post`. */
const APPLICATIONS = {
  Express: [
    `import express from "express";
     const app = express().use((request, _, next) => ((request.user = { id: 7 }), next()));`,
    `const server = app.post("/", (_, response) => response.send(next())).listen(0, "127.0.0.1").unref();
     await new Promise((resolve) => server.once("listening", resolve));
     const post = (init) => fetch("http://127.0.0.1:" + server.address().port, init);`,
  ],
  Fastify: [
    `import Fastify from "fastify";
     const app = Fastify().addHook("onRequest", async (request) => void (request.user = { id: 7 }));`,
    `const url = await app.post("/", async () => next()).listen({ port: 0, host: "127.0.0.1" });
     const post = (init) => fetch(url, init);`,
  ],
  Hono: [
    `import { Hono } from "hono";
     const app = new Hono().use((context, next) => (context.set("user", { id: 7 }), next()));`,
    `app.post("/", (context) => context.text(next()));
     const post = (init) => app.request("/", init);`,
  ],
  "Next.js": [
    `const userOf = () => 7, handler = () => new Response(next());`,
    `const post = (init) => guarded(new Request("http://app", init));`,
  ],
};

for (const [framework, [before, behind]] of Object.entries(APPLICATIONS)) {
  test(`three lines of the README set up a limit or idempotency in ${framework}`, () => {
    const answers = blocks(framework).map((lines) => {
      assert.ok(lines.trim().split("\n").length <= 3);
      return evaluate(`
        let number = 0;
        const nodes = ${JSON.stringify(nodes)}, next = () => String(++number);
        ${before}\n${lines}\n${behind}
        for (const _ of [1, 2]) {
          const answer = await post({ method: "POST", headers: { "idempotency-key": "${randomUUID()}" } });
          console.log(await answer.text(), answer.headers.get("ratelimit-limit"));
        }
        process.exit();`);
    });
    assert.deepEqual(answers, ["1 100\n2 100", "1 null\n1 null"]);
  });
}

test("the package installs from a git URL, and works with require and with TypeScript's defaults", (t) => {
  const directory = mkdtempSync(join(tmpdir(), "onceward-client-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const url = README.match(/pnpm add "(git\+.*?)"/)[1].replace("$REPOSITORY_URL", process.env.REPOSITORY_URL);
  const places = ["store-dir", "cache-dir", "state-dir"].map((name) => `--config.${name}=${join(directory, name)}`);
  writeFileSync(join(directory, "package.json"), "{}");
  run(directory, process.execPath, PNPM, "add", "--config.update-notifier=false", ...places, url);
  const check = `new Onceward(${JSON.stringify(nodes)}).check("9/s", "installed").then((decision) => console.log(decision.limit));`;
  const adapters = ["express", "fastify", "fetch", "hono", "testing"].map((name) => `require("onceward-client/${name}");`).join("");
  assert.equal(run(directory, process.execPath, "--eval", `const { Onceward } = require("onceward-client"); ${adapters} ${check}`), "9");

  writeFileSync(join(directory, "main.ts"), `import { Onceward } from "onceward-client"; import "onceward-client/fetch"; ${check}`);
  run(directory, process.execPath, TSC, "main.ts");
  assert.equal(run(directory, process.execPath, "main.js"), "9");
  run(directory, process.execPath, TSC, "--init");
  writeFileSync(join(directory, "main.ts"), `import client = require("onceward-client"); const { Onceward } = client; ${check}`);
  run(directory, process.execPath, TSC);
  assert.equal(run(directory, process.execPath, "main.js"), "9");
});

test("npm installs the package as the README says, without any framework, and again without the checkout", (t) => {
  const directory = mkdtempSync(join(tmpdir(), "onceward-client-"));
  t.after(() => rmSync(directory, { recursive: true }));
  writeFileSync(join(directory, "package.json"), "{}");
  cpSync("node_modules/onceward-client", join(directory, "path/to/checkout/clients/js"), { recursive: true });
  const settings = "export npm_config_offline=true npm_config_audit=false npm_config_fund=false npm_config_loglevel=error npm_config_cache=$PWD/.cache";
  for (const commands of [README.match(/^npm install .*/m)[0], "rm -r path .cache node_modules; npm ci"]) {
    run(directory, "sh", "-ec", `${settings}; ${commands}`);
    assert.deepEqual(readdirSync(join(directory, "node_modules")), [".package-lock.json", "onceward-client"]);
    assert.equal(run(directory, process.execPath, "--print", 'require("onceward-client").Onceward.name'), "Onceward");
  }
});

test("a mistake in the setup is told at once", () => {
  const onceward = new Onceward("http://fake");
  assert.throws(() => forExpress.rateLimit(nodes, "1/s"), /must be an Onceward/);
  assert.throws(() => forExpress.rateLimit(onceward, { limit: 100 }), /100\/minute/);
  assert.throws(() => forExpress.rateLimit(onceward, "1/s", { failopen: false }), /no option failopen.*failOpen/);
  assert.throws(() => forExpress.idempotency(onceward), /account must be a function/);
  assert.throws(() => forExpress.idempotency(onceward, { account: String, leaseMs: 30 }), /100 to 3600000/);
  assert.throws(() => forFetch.rateLimit(onceward, "1/s"), /no client address/);
});

test("an object as the account is an error, because all callers would share it", async () => {
  const handler = forFetch.idempotency(new Onceward("http://fake"), { account: () => ({ id: 7 }) })(assert.fail);
  await assert.rejects(handler(new Request("http://app", { method: "POST", headers: { "idempotency-key": "k" } })), /must return a string/);
});

test("an application can be tested with the fake cluster and Fastify's inject", async () => {
  const cluster = new FakeCluster();
  const onceward = new Onceward("http://fake", { fetch: cluster.fetch });
  const app = Fastify();
  app.addHook("onRequest", forFastify.rateLimit(onceward, "4 per minute", { cost: 2 }));
  app.addHook("preHandler", forFastify.idempotency(onceward, { account: () => 7, required: true }));
  app.post("/", async (request, reply) => {
    forFastify.attemptOf(request).publish("order.paid", request.body);
    reply.send("paid");
  });
  const statuses = [];
  const post = async (remoteAddress, headers, order = 1) => statuses.push((await app.inject({ method: "POST", url: "/", remoteAddress, headers, payload: { order } })).statusCode);
  for (const address of ["2001:db8::1", "2001:DB8:0:0:1::", "2001:db8::3"]) await post(address, { "idempotency-key": "k" });
  for (const address of ["192.0.2.1", "::ffff:192.0.2.1", "192.0.2.1"]) await post(address, {});
  await post("2001:db8:0:1::", { "idempotency-key": "k" }, 2);
  assert.deepEqual(statuses, [200, 200, 429, 400, 400, 429, 422]);
  assert.deepEqual(cluster.messages.get("7"), [{ eventType: "order.paid", payload: { order: 1 } }]);
});

/** Returns a function that posts to the app with a key. */
async function serve(t, app) {
  const server = app.set("env", "test").listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  return () => fetch(`http://127.0.0.1:${server.address().port}`, { method: "POST", headers: { "idempotency-key": "k" }, body: "file" });
}

test("Express refuses to compare retries whose upload another middleware has taken", async (t) => {
  const app = express().use((request, _, next) => request.resume().on("end", next));
  const post = await serve(t, app.use(forExpress.idempotency(new Onceward("http://fake"), { account: () => 7 })));
  assert.match(await (await post()).text(), /put the idempotency middleware before/);
});

test("a second answer of an Express handler changes nothing of the first", async (t) => {
  const app = express().use(forExpress.idempotency(new Onceward("http://fake", { fetch: new FakeCluster().fetch }), { account: () => 7 }));
  const post = await serve(t, app.use((_, response) => response.send("the first answer").status(500).set("x-late", "1").send("late")));
  for (const answer of [await post(), await post()]) {
    assert.deepEqual([answer.status, answer.headers.get("x-late"), await answer.text()], [200, null, "the first answer"]);
  }
});
