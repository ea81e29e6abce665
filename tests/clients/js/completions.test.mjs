// What a handler's response stores in a real cluster.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { createAdaptorServer } from "@hono/node-server";
import Fastify from "fastify";
import { Hono } from "hono";
import { Onceward } from "onceward-client";
import * as forFastify from "onceward-client/fastify";
import { attemptOf, idempotency } from "onceward-client/fetch";
import * as forHono from "onceward-client/hono";
import { listen, logged, nodes } from "./kit.mjs";

const PATIENT = { deadlineMs: 60_000 };
const onceward = new Onceward(nodes, PATIENT);
const KEYED = { method: "POST", headers: { "idempotency-key": "k" } };
const events = async (account) => ((await (await onceward.request("GET", `/api/v1/app/${account}/msg?with_content=false`)).json()).data ?? []).map(({ eventType }) => eventType).sort();

/** Sends one request of a new account. Returns its status and the account's events. */
async function outcome(handle, client = onceward) {
  const account = randomUUID();
  const handler = idempotency(client, { account: () => account })((request) => (handle(attemptOf(request)), new Response(null, { status: 201 })));
  return [(await handler(new Request("http://app", KEYED))).status, await events(account)];
}

async function isAcceptedByNode(list) {
  const names = { account: randomUUID(), key: "k" };
  const { token } = await (await onceward.request("POST", "/v1/idempotency/begin", { ...names, fingerprint: "-" })).json();
  const messages = list.map(([eventType, payload]) => ({ eventType, payload, application: { name: "a", uid: names.account } }));
  return (await onceward.request("POST", "/v1/idempotency/complete", { ...names, token, response: { status: 201 }, messages })).ok;
}

test("publish throws for exactly the events that a node refuses, and keeps the earlier ones", async () => {
  const nested = (levels) => (levels === 1 ? {} : { in: nested(levels - 1) });
  const sized = (bytes) => ({ a: "é".repeat(100) + "a".repeat(bytes - 208) });
  const payloads = [{}, [], "text", 1, null, undefined, new Date(), { a: "\ud800\0" }, { "\udc00": 1e308 }, nested(128), nested(129), sized((1 << 20) - 2), sized((1 << 20) - 1)];
  const types = ["a.B_c-1", ".", "a".repeat(256), "a".repeat(257), "", "a b", "é", "a\n", 7, undefined];
  const lists = [...payloads.map((payload) => [["last", payload]]), ...types.map((type) => [[type, {}]]), ...[15, 16].map((count) => Array(count).fill(["more", {}]))];
  for (const list of lists.map((rest) => [["first", {}], ...rest])) {
    const isAccepted = await isAcceptedByNode(list);
    const [status, stored] = await outcome((attempt) => {
      for (const event of list.slice(0, -1)) attempt.publish(...event);
      assert[isAccepted ? "doesNotThrow" : "throws"](() => attempt.publish(...list.at(-1)), JSON.stringify(list).slice(0, 100));
    });
    assert.deepEqual([status, stored], [201, list.slice(0, isAccepted ? undefined : -1).map(([type]) => type).sort()]);
  }
});

/** A client whose completions pass through `change`. It returns another body, or a response of its own. */
function changing(change) {
  const send = async (url, init) => {
    const changed = url.endsWith("complete") ? change(init.body) : init.body;
    return typeof changed === "object" ? changed : await fetch(url, { ...init, body: changed });
  };
  return new Onceward(nodes, { ...PATIENT, fetch: send });
}

test("only the events that a node's error names are left out", async (t) => {
  const lines = logged(t);
  const types = ["a", "bad", ...Array(8).fill("b"), "bad", "c"];
  const publish = (attempt) => types.forEach((type) => attempt.publish(type, { id: 7 }));
  assert.deepEqual(await outcome(publish, changing((body) => body.replace('"bad"', '"no type!"'))), [201, types.filter((type) => type !== "bad")]);
  assert.equal(lines.filter((line) => /event bad of the idempotency key "k" .* not published.* its payload: {"id":7}$/.test(line)).length, 2);
});

test("no other refusal of a completion gives a success without its event", async (t) => {
  logged(t);
  for (const status of [400, 401, 403, 404, 413, 408, 429]) {
    const isShed = [408, 429].includes(status);
    let tries = 0;
    const client = changing((body) => (body.includes("paid") && !(isShed && tries++ > 3) ? new Response("<html>", { status }) : body));
    assert.deepEqual(await outcome((attempt) => attempt.publish("paid", {}), client), isShed ? [201, ["paid"]] : [504, []], `${status}`);
  }
});

test("a commit that fails in Fastify's onSend hook, or in Hono's middleware further inside, leaves no success", async (t) => {
  logged(t);
  const fail = () => Promise.reject(new Error("the commit fails"));
  for (const serverOf of [
    async (options) => {
      const app = Fastify().addHook("onSend", async (_, reply) => void (reply.statusCode === 200 && (await fail())));
      return (await app.post("/", { preHandler: forFastify.idempotency(onceward, options) }, async (request) => (forFastify.attemptOf(request).publish("paid", {}), "paid")).ready()).server;
    },
    (options) => {
      const app = new Hono().use(forHono.idempotency(onceward, options), (_, next) => next().then(fail));
      return createAdaptorServer(app.post("/", (context) => (forHono.attemptOf(context).publish("paid", {}), context.text("paid"))));
    },
  ]) {
    const account = randomUUID();
    const url = await listen(t, await serverOf({ account: () => account }));
    assert.deepEqual([(await fetch(url, KEYED)).status, (await fetch(url, KEYED)).status, await events(account)], [500, 500, []]);
  }
});
