// The application as a `fetch` handler, for Hono and Next.js.

import { attemptOf, costOf, idempotency, rateLimit } from "onceward-client/fetch";
import { IDEMPOTENCY, LIMITS, onceward, OUTER, pay } from "./shop.mjs";

const limits = LIMITS.map(([limit, options]) => rateLimit(onceward, limit, { key: () => undefined, ...options }));
const layers = [...limits, idempotency(onceward, IDEMPOTENCY), rateLimit(onceward, ...OUTER)];

export const guarded = (handler) => layers.reduce((inner, layer) => layer(inner), handler);

export async function payment(request) {
  const { pathname, searchParams } = new URL(request.url);
  const amount = pathname === "/payments" ? (await request.json()).amount : (await request.arrayBuffer()).byteLength;
  const { status, headers, json, chunks } = await pay(Object.fromEntries(searchParams), amount, attemptOf(request), costOf(request), request.signal);
  return chunks ? new Response(ReadableStream.from(chunks), { status, headers }) : Response.json(json, { status, headers });
}
