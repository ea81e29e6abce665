// The application of till.mjs with an ORM, each under another adapter.

import { createServer } from "node:http";
import { Onceward, RECEIPTS_MIGRATION } from "onceward-client";
import * as orms from "./orms.mjs";

const { KIND, ONCEWARD_NODES } = process.env;
const { db, database, insert, run } = await orms[KIND]();
if (process.argv[2] === "migrate") await run(db, RECEIPTS_MIGRATION).then(() => process.exit());

const adapter = { prisma: "fastify", prisma7: "fastify", drizzle: "hono", kysely: "fetch", knex: "express", typeorm: "express", sequelize: "express" }[KIND];
const { attemptOf, idempotency } = await import(`onceward-client/${adapter}`);
const onceward = new Onceward(ONCEWARD_NODES.split(" "), { database });
const header = (request, name) => new Headers((request.req?.raw ?? request).headers).get(`x-${name}`);
const keyed = (ttlMs) => idempotency(onceward, { account: (request) => header(request, "user"), leaseMs: 2_000, waitMs: 500, ttlMs, database });
const ROUTES = Object.entries({ "/pay": keyed(), "/brief": keyed(1_000) });

async function pay(request, answer = (body, status) => Response.json(body, { status })) {
  const [attempt, then] = [attemptOf(request), header(request, "then")];
  const payment = await insert(attempt.transaction, (request.req ?? request).url.split("ref=")[1]);
  if (header(request, "sql")) await run(attempt.transaction, header(request, "sql"));
  attempt.publish(header(request, "event") ?? "payment.created", payment);
  if (then === "raise") throw new Error("the handler fails");
  if (then === "commit") await run(attempt.transaction, KIND === "knex" ? "COMMIT" : "/* unseen */ COMMIT").catch(() => {});
  if (then === "read") await run(db, "SELECT 1");
  if (then === "keep") attempt.keep();
  if (then === "die") process.kill(process.pid, "SIGKILL");
  // One of these queries comes just before the COMMIT.
  const later = [...Array(Number(header(request, "late"))).fill("SELECT pg_sleep(0.02)"), "SELECT 1 / 0"];
  if (later.length > 1) later.reduce((last, text) => last.then(() => run(attempt.transaction, text)), Promise.resolve()).catch(() => {});
  return answer(payment, Number(header(request, "status") ?? 201));
}

const listeners = {
  async fastify() {
    const app = (await import("fastify")).default();
    for (const [path, preHandler] of ROUTES) app.post(path, { preHandler }, (request, reply) => pay(request, (body, status) => reply.code(status).send(body)));
    await app.ready();
    return app.routing;
  },
  async express() {
    const app = (await import("express")).default();
    for (const [path, before] of ROUTES) app.post(path, before, (request, response) => pay(request, (body, status) => response.status(status).json(body)));
    return app;
  },
  async hono() {
    const app = new (await import("hono")).Hono().onError((_, context) => context.body(null, Number(header(context, "status") ?? 500)));
    for (const [path, before] of ROUTES) app.post(path, before, (context) => pay(context));
    return (await import("@hono/node-server")).getRequestListener(app.fetch);
  },
  async fetch() {
    return (await import("@hono/node-server")).getRequestListener((request) => new Map(ROUTES).get(new URL(request.url).pathname)(pay)(request));
  },
};
const listener = await listeners[adapter]();
const sweep = (response) => onceward.sweep(database).then((swept) => response.end(JSON.stringify(swept)), () => response.writeHead(500).end());
function write(request, response) {
  const query = new URLSearchParams(request.url.split("?")[1]);
  const written = database(async (transaction) => {
    await onceward.publish(request.headers["x-user"], "payment.created", await insert(transaction, query.get("ref")), { transaction });
    if (query.has("fail")) throw new Error("the write fails");
  }).then(() => 201, () => 500);
  void Promise.resolve(query.has("job") ? 202 : written).then((status) => response.writeHead(status).end());
}
createServer((request, response) => (request.url === "/sweep" ? sweep(response) : (request.url.startsWith("/plain") ? write : listener)(request, response))).listen({ fd: Number(process.argv[2]) });
