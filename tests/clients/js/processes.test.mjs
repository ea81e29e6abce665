// The client in a process that traces, fakes its timers, or wants to end.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { execFile } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { test } from "node:test";
import { promisify } from "node:util";
import { context, propagation, ROOT_CONTEXT, trace } from "@opentelemetry/api";
import { W3CTraceContextPropagator } from "@opentelemetry/core";
import { TracerProvider } from "@opentelemetry/sdk-trace";
import { Onceward } from "onceward-client";
import { ADMITTED, DEAD, mockNode } from "./kit.mjs";

async function printed(code) {
  const head = `import { Onceward } from "onceward-client"; const onceward = new Onceward("${DEAD}", { deadlineMs: 500 });`;
  return (await promisify(execFile)("node", ["--input-type=module", "-e", head + code], { timeout: 100_000 })).stdout;
}

test("each call has the trace of its own caller, also after a wait", async (t) => {
  const storage = new AsyncLocalStorage();
  context.setGlobalContextManager({ active: () => storage.getStore() ?? ROOT_CONTEXT, with: (active, run, self, ...given) => storage.run(active, () => run.apply(self, given)) });
  propagation.setGlobalPropagator(new W3CTraceContextPropagator());
  trace.setGlobalTracerProvider(new TracerProvider());
  // An instrumentation of node:http takes the active span for the parent of its own.
  const parents = [];
  const noteParent = () => parents.push(trace.getActiveSpan()?.spanContext().traceId);
  subscribe("http.client.request.created", noteParent);
  t.after(() => unsubscribe("http.client.request.created", noteParent));
  const seen = [];
  const onceward = new Onceward((await mockNode(t, () => ADMITTED, (_, { req }) => void seen.push(req.headers.traceparent?.split("-")[1]))).url);
  const calls = [() => onceward.check("api", "a"), () => onceward.check("api", "b"), () => onceward.request("GET", "/")];
  const traces = await Promise.all(calls.map((call) => trace.getTracer("app").startActiveSpan("request", (span) => call().then(() => span.spanContext().traceId))));
  assert.deepEqual([seen.toSorted(), parents.toSorted()], [traces.toSorted(), traces.toSorted()]);
});

test("calls to the nodes bypass a proxy that is forced on node:http", async (t) => {
  const mock = await mockNode(t, () => ADMITTED);
  const code = `import http from "node:http";
    const { request } = http;
    http.request = (options) => request({ ...options, agent: undefined, port: new URL("${DEAD}").port });
    console.log((await new Onceward("${mock.url}", { deadlineMs: 20_000 }).check("api", "ann")).allowed);`;
  assert.equal(await printed(code), "true\n");
});

test("without a node, calls end under fake timers", async () => {
  const code = `import timers from "@sinonjs/fake-timers"; import { limited } from "./kit.mjs";
    timers.install({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval", "performance", "Date"] });
    process.stdout.write([await limited(onceward)(), await onceward.once("a", "k", String).catch((error) => error.constructor.name)].join());`;
  assert.equal(await printed(code), "200,Unavailable");
});

test("after close, a reservation that has failed is not given back any more", async () => {
  const code = `let calls = 0; const own = new Onceward("a", { deadlineMs: 0, fetch: async () => (calls++, new Response(null, { status: 502 })) });
    await own.reserve([{ policy: "slots", key: "a" }], String).catch(() => {});
    own.close();
    process.on("exit", () => process.stdout.write(String(calls)));`;
  assert.equal(await printed(code), "2");
});

test("timers that were faked during the import are not kept", async () => {
  const code = `import { mock } from "node:test"; mock.timers.enable({ apis: ["setTimeout"] });
    const { setTimeout } = await import("./node_modules/onceward-client/src/clock-node.js?again");
    mock.timers.reset();
    setTimeout(() => process.stdout.write("fired"));`;
  assert.equal(await printed(code), "fired");
});
