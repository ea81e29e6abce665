// The routes of tests/clients/conformance, with the adapter that NAME chooses.

import { buffer } from "node:stream/consumers";
import { serve } from "@hono/node-server";
import express from "express";
import Fastify from "fastify";
import { Hono } from "hono";
import { Onceward } from "onceward-client";

const { NAME, PORT, BANK, SETUPS, ONCEWARD_NODES } = process.env;
const { attemptOf, costOf, idempotency, rateLimit } = await import(`onceward-client/${NAME}`);
const onceward = new Onceward(ONCEWARD_NODES.split(" "));

const header = (request, name) => (request.headers?.get ? request.headers.get(name) : (request.headers?.[name] ?? request.req?.header?.(name)));
const user = (request) => header(request, "x-user");
const KEYS = { user, login: (request) => `${user(request)} ${onceward.clientAddress(request)}` };
const FUNCTIONS = {
  cost: (request) => Number(header(request, "x-cost")),
  plan: (request) => header(request, "x-plan"),
  refusal: () => ({ wait: true }),
  fingerprint: (_, body) => body.length >= 4 && body.subarray(0, 4),
};

function layerOf({ keys, limit, key, ...others }) {
  const camelCase = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  const options = Object.fromEntries(Object.entries(keys ?? others).map(([name, value]) => [camelCase(name), FUNCTIONS[name] ?? value]));
  return keys ? idempotency(onceward, { ...options, account: user }) : rateLimit(onceward, limit, { ...options, key: KEYS[key], timeoutMs: 30_000 });
}

/** Does what the header x-handler says, and returns the status, the headers and the body. */
async function handle(request, body) {
  const script = JSON.parse(Buffer.from(header(request, "x-handler"), "base64"));
  const run = await (await fetch(`${BANK}/${header(request, "x-order")}`)).json();
  const result = { run, length: body.byteLength, encoding: header(request, "accept-encoding") };
  if ("event" in script) attemptOf(request).publish(script.event, result);
  if ("cost" in script) costOf(request).set(script.cost);
  if (script.release) attemptOf(request).release();
  if (script.crash) throw new Error("the handler crashes");
  const headers = { "content-type": "application/json", ...Object.fromEntries(script.headers) };
  if ("padding" in script) headers["x-padding"] = "x".repeat(script.padding);
  return { status: script.status, headers, body: "size" in script ? Buffer.alloc(script.size, 255) : Buffer.from(JSON.stringify(result)) };
}

async function respond(request, raw) {
  const { status, headers, body } = await handle(request, await raw.arrayBuffer());
  return new Response(status === 204 ? null : body, { status, headers });
}

const routes = Object.entries(JSON.parse(SETUPS)).map(([setup, layers]) => [`/${setup}/:rest`, layers.map(layerOf)]);
if (NAME === "express") {
  const app = express();
  for (const [path, layers] of routes) {
    app.all(path, ...layers, async (request, response) => {
      const { status, headers, body } = await handle(request, await buffer(request));
      response.status(status).set(headers).end(body);
    });
  }
  app.listen(PORT, "127.0.0.1");
} else if (NAME === "fastify") {
  const app = Fastify();
  app.removeAllContentTypeParsers();
  app.addContentTypeParser("*", (_request, _body, done) => done(null));
  for (const [path, preHandler] of routes) {
    app.all(path, { preHandler }, async (request, reply) => {
      const { status, headers, body } = await handle(request, await buffer(request.raw));
      return reply.code(status).headers(headers).send(body);
    });
  }
  await app.listen({ port: PORT, host: "127.0.0.1" });
} else {
  const app = new Hono();
  for (const [path, layers] of routes) {
    if (NAME === "hono") app.all(path, ...layers, (context) => respond(context, context.req));
    else {
      const handler = layers.reduceRight((inner, layer) => layer(inner), (request) => respond(request, request));
      app.all(path, (context) => handler(context.req.raw));
    }
  }
  serve({ fetch: app.fetch, port: PORT, hostname: "127.0.0.1" });
}
