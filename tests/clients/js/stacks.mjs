// One route behind any list of layers, in each adapter.

import { createServer } from "node:http";
import { createAdaptorServer } from "@hono/node-server";
import express from "express";
import Fastify from "fastify";
import { Hono } from "hono";
import * as forExpress from "onceward-client/express";
import * as forFastify from "onceward-client/fastify";
import * as forFetch from "onceward-client/fetch";
import * as forHono from "onceward-client/hono";

/** Reads a header of any adapter's request. */
export const header = (name) => (request) => request.req?.header?.(name) ?? (request.headers?.get ? request.headers.get(name) : request.headers?.[name]);

const EVENTS = { "content-type": "text/event-stream" };

/** `events` writes as streaming handlers do: it goes on if the client has left. */
async function respond(response, { status = 200, events }) {
  if (events === undefined) return void response.writeHead(status).end();
  response.writeHead(status, EVENTS);
  await events((text) => response.write(text), new Promise((resolve) => response.once("close", resolve))).then(() => response.end(), () => response.destroy());
}

function responseOf({ status = 200, events }) {
  if (events === undefined) return new Response(null, { status });
  let [hasLeft, onLeave] = [false];
  const left = new Promise((resolve) => (onLeave = resolve));
  const start = (stream) => void events((text) => hasLeft || stream.enqueue(Buffer.from(text)), left).then(() => hasLeft || stream.close(), (error) => stream.error(error));
  return new Response(new ReadableStream({ start, cancel: () => onLeave((hasLeft = true)) }), { status, headers: EVENTS });
}

/**
 * Each function returns a server. `layersOf` gets the adapter and returns its layers, the outermost first. `handle` gets a
 * function for the request's cost and a promise of the client's hang-up, and returns `{ status, events }`.
 */
export const STACKS = {
  Express(layersOf, handle) {
    const app = express().set("env", "test").use(...layersOf(forExpress));
    return createServer(app.use(async (request, response) => respond(response, await handle(() => forExpress.costOf(request), closed(response)))));
  },
  async Fastify(layersOf, handle) {
    const app = Fastify().all("/*", { preHandler: layersOf(forFastify) }, async (request, reply) => {
      const outcome = await handle(() => forFastify.costOf(request), closed(reply.raw));
      if (outcome.events === undefined) return reply.code(outcome.status ?? 200).send();
      await respond(reply.hijack().raw, outcome);
    });
    return (await app.ready()).server;
  },
  Hono(layersOf, handle) {
    const app = new Hono().use(...layersOf(forHono));
    return createAdaptorServer(app.all("*", async (context) => responseOf(await handle(() => forHono.costOf(context), aborted(context.req.raw)))));
  },
  fetch(layersOf, handle) {
    const handler = async (request) => responseOf(await handle(() => forFetch.costOf(request), aborted(request)));
    return createAdaptorServer({ fetch: layersOf(forFetch).reduceRight((inner, layer) => layer(inner), handler) });
  },
};

const closed = (response) => new Promise((resolve) => response.once("close", resolve));
const aborted = ({ signal }) => new Promise((resolve) => signal.addEventListener("abort", resolve));
