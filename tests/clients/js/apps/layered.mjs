// One route behind two layers of the idempotency middleware, in each adapter.
//
// Between the layers, the application parses the body, sets the header `x-between`, and calls `between` with the outer
// attempt. `handle` gets the attempt and the body, and returns JSON for a 201.

import { createServer } from "node:http";
import { createAdaptorServer } from "@hono/node-server";
import express from "express";
import Fastify from "fastify";
import { Hono } from "hono";
import * as forExpress from "onceward-client/express";
import * as forFastify from "onceward-client/fastify";
import * as forFetch from "onceward-client/fetch";
import * as forHono from "onceward-client/hono";

function honoRoute(app, { onceward, inner, between, handle }) {
  app.use(async (context, next) => {
    await context.req.json();
    context.header("x-between", "set");
    await between(forHono.attemptOf(context));
    await next();
  });
  return app.post("/", forHono.idempotency(onceward, inner), async (context) => context.json(await handle(forHono.attemptOf(context), await context.req.json()), 201));
}

/** Each function returns a server that doesn't listen yet. */
export const LAYERED = {
  Express({ onceward, outer, inner, between, handle }) {
    const app = express().use(forExpress.idempotency(onceward, outer), express.json());
    app.use(async (request, response, next) => {
      response.set("x-between", "set");
      await between(forExpress.attemptOf(request));
      next();
    });
    app.post("/", forExpress.idempotency(onceward, inner), async (request, response) => response.status(201).json(await handle(forExpress.attemptOf(request), request.body)));
    return createServer(app.set("env", "test"));
  },
  async Fastify({ onceward, outer, inner, between, handle }) {
    const app = Fastify().addHook("preHandler", forFastify.idempotency(onceward, outer));
    app.addHook("preHandler", async (request, reply) => {
      reply.header("x-between", "set");
      await between(forFastify.attemptOf(request));
    });
    app.post("/", { preHandler: forFastify.idempotency(onceward, inner) }, async (request, reply) => reply.code(201).send(await handle(forFastify.attemptOf(request), request.body)));
    return (await app.ready()).server;
  },
  Hono: (parts) => createAdaptorServer(honoRoute(new Hono().use(forHono.idempotency(parts.onceward, parts.outer)), parts)),
  "Hono in fetch": (parts) => createAdaptorServer({ fetch: forFetch.idempotency(parts.onceward, parts.outer)(honoRoute(new Hono(), parts).fetch) }),
  fetch({ onceward, outer, inner, between, handle }) {
    const route = forFetch.idempotency(onceward, inner)(async (request) => {
      // A wrapper can set a header only afterwards, so here the handler does.
      return Response.json(await handle(forFetch.attemptOf(request), await request.json()), { status: 201, headers: { "x-between": "set" } });
    });
    const app = async (request) => (await between(forFetch.attemptOf(request)), await route(request));
    return createAdaptorServer({ fetch: forFetch.idempotency(onceward, outer)(app) });
  },
};
