// The metered application of tests/clients/README.md, with only the required options. `NAME` chooses the adapter.

import { Readable } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import { Onceward } from "onceward-client";

const { BANK, NAME, ONCEWARD_NODES, PORT } = process.env;
const { costOf, idempotency, rateLimit } = await import(`onceward-client/${NAME}`);
const onceward = new Onceward(ONCEWARD_NODES.split(" "));

/** Returns the layers, the outermost first. `header` reads a header from the framework's request. */
function layers(header) {
  const [team, user] = ["x-team", "x-user"].map((name) => (request) => header(request, name));
  return [
    rateLimit(onceward, "calls", { key: team }),
    rateLimit(onceward, "requests", { key: team, reserve: { tokens: 4000 } }),
    rateLimit(onceward, "users", { key: user }),
    idempotency(onceward, { account: team }),
    rateLimit(onceward, "orders", { key: team }),
  ];
}

async function* events() {
  yield Buffer.from("data: [DONE]\n\n");
  for (let n = 0; n < 10; n++) yield await sleep(50, Buffer.from(":\n\n"));
}

/** Returns the status, the headers, and `chunks` if the response is a stream. */
async function chat(query, cost) {
  await (await fetch(`${BANK}/${query.team}:${query.cost ?? 0}`)).text();
  if (query.cost) cost.set(Number(query.cost));
  if (query.then === "crash") throw new Error("the handler crashes");
  if (query.then === "stream") return { status: 200, headers: { "content-type": "text/event-stream" }, chunks: events() };
  return { status: Number(query.then), headers: {} };
}

async function respond(url, cost) {
  const { chunks, ...head } = await chat(Object.fromEntries(new URL(url).searchParams), cost);
  return new Response(chunks ? ReadableStream.from(chunks) : "{}", head);
}

async function serve(fetch) {
  (await import("@hono/node-server")).serve({ fetch, port: PORT, hostname: "127.0.0.1" });
}

if (NAME === "express") {
  const { default: express } = await import("express");
  const app = express().post("/chat", express.json(), ...layers((request, name) => request.get(name)), async (request, response) => {
    const { status, headers, chunks } = await chat(request.query, costOf(request));
    response.status(status).set(headers);
    if (chunks) Readable.from(chunks).pipe(response);
    else response.json({});
  });
  app.listen(PORT, "127.0.0.1");
} else if (NAME === "fastify") {
  const onRequest = layers((request, name) => request.headers[name]);
  const preHandler = onRequest.splice(-2);
  const app = (await import("fastify")).default().post("/chat", { onRequest, preHandler }, async (request, reply) => {
    const { status, headers, chunks } = await chat(request.query, costOf(request));
    reply.code(status).headers(headers);
    return chunks ? Readable.from(chunks) : {};
  });
  await app.listen({ port: PORT, host: "127.0.0.1" });
} else if (NAME === "hono") {
  const app = new (await import("hono")).Hono();
  app.post("/chat", ...layers((context, name) => context.req.header(name)), (context) => respond(context.req.url, costOf(context)));
  await serve(app.fetch);
} else {
  const handler = (request) => respond(request.url, costOf(request));
  const guarded = layers((request, name) => request.headers.get(name)).reduceRight((inner, layer) => layer(inner), handler);
  await serve((request) => (request.method === "POST" ? guarded(request) : new Response("", { status: 404 })));
}
