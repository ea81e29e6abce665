// A client with an idempotency key hangs up, and its retry gets the response in whatever way the handler sends it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, request as send } from "node:http";
import { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import express from "express";
import Fastify from "fastify";
import onFinished from "on-finished";
import { Onceward } from "onceward-client";
import * as forExpress from "onceward-client/express";
import * as forFastify from "onceward-client/fastify";
import { FakeCluster } from "onceward-client/testing";
import { listen, waitUntil } from "./kit.mjs";

const FILE = fileURLToPath(import.meta.url);

async function* halves(left) {
  yield "first ";
  await left();
  yield "last";
}

/** Each case has a handler that awaits `left()` for the hang-up, and the status and the body of the retry. */
const EXPRESS = {
  sendFile: [(left) => (_, response) => left().then(() => response.sendFile(FILE, { dotfiles: "allow" })), 200, readFileSync(FILE, "utf8")],
  // `sendFile` gives up when on-finished calls it.
  "on-finished, which a logger uses too": [(left) => (_, response) => (onFinished(response, () => response.headersSent || response.destroy()), left().then(() => response.send("all"))), 200, "all"],
  "a later pipeline": [(left) => (_, response) => left().then(() => pipeline(Readable.from(["all"]), response)), 200, "all"],
  "a running pipeline": [(left) => (_, response) => pipeline(Readable.from(halves(left)), response), 200, "first last"],
  "a running pipe": [(left) => (_, response) => Readable.from(halves(left)).pipe(response), 200, "first last"],
  "a later body parser": [(left) => [(_, __, next) => left().then(next), express.text(), (request, response) => response.send(request.body)], 200, "paid", "paid"],
  "a stream that fails": [(left) => (_, response) => pipeline(Readable.from(halves(() => left().then(assert.fail))), response), 409, /answer_not_kept/],
  "a stream that fails at once": [(left) => (_, response) => left().then(() => pipeline(new Readable({ read: assert.fail }), response)), 500, /handler_failed/],
  "an exception after the head": [(left) => (_, response) => left().then(() => assert.fail(String(response.write("first")))), 409, /answer_not_kept/],
};
const FASTIFY = {
  "reply.code(204)": [(left) => async (_, reply) => void reply.code((await left()) ?? 204), 204, ""],
  "reply.code(204) for a request with a body": [(left) => async (_, reply) => void reply.code((await left()) ?? 204), 204, "", "paid"],
  "a later stream": [(left) => () => left().then(() => Readable.from(["all"])), 200, "all"],
  "a running stream": [(left) => async () => Readable.from(halves(left)), 200, "first last"],
  "a Response": [(left) => () => left().then(() => new Response("all", { status: 201 })), 201, "all"],
  "a stream that fails": [(left) => async () => Readable.from(halves(() => left().then(assert.fail))), 409, /answer_not_kept/],
};

const FRAMEWORKS = {
  Express: [forExpress, EXPRESS, (layers, handler) => createServer(express().set("env", "test").use((_, response, next) => (onFinished(response, () => {}), next())).post("/", layers, handler))],
  Fastify: [forFastify, FASTIFY, async (preHandler, handler) => (await Fastify().post("/", { preHandler }, handler).ready()).server],
};

for (const [framework, [{ idempotency, rateLimit }, cases, serverOf]] of Object.entries(FRAMEWORKS)) {
  // In the first case, the client also leaves before it has its key.
  const [firstCase] = Object.entries(cases);
  for (const [name, [handlerOf, status, expected, body], isEarly] of [...Object.entries(cases), [...firstCase, true]]) {
    test(`${framework} ends the attempt and frees the slot after ${isEarly ? "an early" : "a"} hang-up with ${name}`, async (t) => {
      const onceward = new Onceward("http://fake", { fetch: new FakeCluster().fetch });
      await onceward.putPolicy("slots", { algorithm: "concurrency", limit: 1 });
      let [first, connection, runs] = [undefined, undefined, 0];
      const left = async () => {
        first.destroy();
        await waitUntil(() => connection.destroyed);
        // The socket's `close` comes after the immediates of this turn.
        await new Promise(setImmediate);
        await new Promise(setImmediate);
      };
      const account = async () => (isEarly && (await left()), "ann");
      const layers = [rateLimit(onceward, [], { slots: "slots", key: () => "ann" }), idempotency(onceward, { account, waitMs: 0 })];
      const server = await serverOf(layers, handlerOf(() => (runs++, left())));
      server.once("connection", (socket) => (connection = socket));
      const url = await listen(t, server);
      const headers = { "idempotency-key": "k", ...(body && { "content-type": "text/plain" }) };
      first = send(url, { method: "POST", headers }).end(body);
      await once(first, "error");
      await waitUntil(async () => (await onceward.check("slots", "ann", 0)).remaining === 1);
      const retry = await fetch(url, { method: "POST", headers, body });
      assert[typeof expected === "string" ? "equal" : "match"](await retry.text(), expected);
      assert.deepEqual([retry.status, runs], [status, 1]);
    });
  }
}
