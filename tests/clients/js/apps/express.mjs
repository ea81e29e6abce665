import { Readable } from "node:stream";
import compression from "compression";
import express from "express";
import { attemptOf, costOf, idempotency, rateLimit } from "onceward-client/express";
import { IDEMPOTENCY, LIMITS, onceward, OUTER, pay, stall } from "./shop.mjs";

const app = express();
// It wraps the same methods of the response as the middleware does, once outside and once inside.
app.use(compression());
// The body of a payment is parsed before the middleware, and that of an upload after it.
app.use("/payments", express.json());
app.use(rateLimit(onceward, ...OUTER));
app.use(idempotency(onceward, IDEMPOTENCY));
app.use("/uploads", compression(), express.raw({ type: () => true }));
for (const limit of LIMITS) app.use(rateLimit(onceward, ...limit));

app.get("/ping", (_, response) => response.end());
app.get("/stall", (_, response) => response.end(stall()));
app.post(["/payments", "/uploads"], async (request, response) => {
  const { status, headers, json, chunks } = await pay(request.query, request.body.amount ?? request.body.length, attemptOf(request), costOf(request));
  response.status(status).set(headers);
  if (chunks) Readable.from(chunks).pipe(response);
  else response.json(json);
});
app.listen(process.env.PORT, "127.0.0.1");
