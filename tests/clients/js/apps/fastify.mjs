import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import Fastify from "fastify";
import { attemptOf, costOf, idempotency, rateLimit } from "onceward-client/fastify";
import { IDEMPOTENCY, LIMITS, onceward, OUTER, pay, stall } from "./shop.mjs";

const app = Fastify();
// As with @fastify/multipart, the handler reads an upload itself.
app.addContentTypeParser("multipart/form-data", (_request, _body, done) => done(null));
app.addHook("onRequest", rateLimit(onceward, ...OUTER));
app.addHook("preHandler", idempotency(onceward, IDEMPOTENCY));
for (const limit of LIMITS) app.addHook("preHandler", rateLimit(onceward, ...limit));

async function handler(request, reply) {
  const amount = request.body?.amount ?? (await buffer(request.raw)).length;
  const { status, headers, json, chunks } = await pay(request.query, amount, attemptOf(request), costOf(request));
  reply.code(status).headers(headers);
  return chunks ? Readable.from(chunks) : json;
}

app.get("/ping", async () => "");
app.get("/stall", async () => stall());
app.post("/payments", handler);
app.post("/uploads", handler);
await app.listen({ port: process.env.PORT, host: "127.0.0.1" });
