// Limits and idempotency keys as hooks for Fastify. fastify.d.ts describes the functions.

import { KeyHandler } from "./src/middleware/idempotency.js";
import { setLimitHeaders } from "./src/middleware/limit-headers.js";
import { watch } from "./src/middleware/node-admission.js";
import { begin } from "./src/middleware/node-request.js";
import { hold, setHead } from "./src/middleware/node-response.js";
import { Limiter } from "./src/middleware/rate-limit.js";
import { Reply } from "./src/middleware/replies.js";

/** @import { FastifyReply } from "fastify" */

export { costOf } from "./src/middleware/admission.js";
export { attemptOf } from "./src/middleware/attempt.js";

/** @type {typeof import("./fastify.js").rateLimit} */
export function rateLimit(onceward, limit, options) {
  const limiter = new Limiter(onceward, limit, options, rateLimit);
  return async (request, reply) => {
    const verdict = await limiter.admit(request);
    if (verdict instanceof Reply) send(reply, verdict);
    else if (watch(request, reply.raw, verdict)) setLimitHeaders(reply, verdict.headers, (name, value) => reply.header(name, value));
    else reply.hijack();
  };
}

/** @type {typeof import("./fastify.js").idempotency} */
export function idempotency(onceward, options) {
  const keyHandler = new KeyHandler(onceward, options);
  return async (request, reply) => {
    const attempt = await begin(keyHandler, request, request.raw);
    if (attempt instanceof Reply) send(reply, attempt);
    else if (attempt) hold(reply.raw, attempt, reply.getHeaders());
  };
}

/**
 * Bypasses the `onSend` hooks, because a stored response has been through them already.
 * @param {FastifyReply} reply
 * @param {Reply} own
 */
function send(reply, own) {
  setHead(reply.raw, own, reply.getHeaders());
  reply.hijack();
  reply.raw.end(own.body);
}
