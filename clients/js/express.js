// Limits and idempotency keys as middleware for Express. express.d.ts describes the functions.

import { KeyHandler } from "./src/middleware/idempotency.js";
import { setLimitHeaders } from "./src/middleware/limit-headers.js";
import { watch } from "./src/middleware/node-admission.js";
import { begin } from "./src/middleware/node-request.js";
import { hold, setHead } from "./src/middleware/node-response.js";
import { Limiter } from "./src/middleware/rate-limit.js";
import { Reply } from "./src/middleware/replies.js";

/** @import { Request, Response } from "express" */

export { costOf } from "./src/middleware/admission.js";
export { attemptOf } from "./src/middleware/attempt.js";

/** @type {typeof import("./express.js").rateLimit} */
export function rateLimit(onceward, limit, options) {
  const limiter = new Limiter(onceward, limit, options, rateLimit);
  return (/** @type {Request<any, any, any, any>} */ request, response, next) => {
    const admitted = limiter.admit(request).then((verdict) => {
      if (verdict instanceof Reply) return send(response, verdict);
      if (!watch(request, response, verdict)) return;
      setLimitHeaders(response, verdict.headers, (name, value) => response.setHeader(name, value));
      next();
    });
    // Express 4 ignores the promise of a middleware. Nest's interceptor waits for it.
    return admitted.catch(next);
  };
}

/** @type {typeof import("./express.js").idempotency} */
export function idempotency(onceward, options) {
  const keyHandler = new KeyHandler(onceward, options);
  return (/** @type {Request<any, any, any, any>} */ request, response, next) => {
    const begun = begin(keyHandler, request, request).then((attempt) => {
      if (attempt instanceof Reply) return send(response, attempt);
      if (attempt) hold(response, attempt, response.getHeaders());
      next();
    });
    return begun.catch(next);
  };
}

/**
 * @param {Response} response
 * @param {Reply} reply
 */
function send(response, reply) {
  setHead(response, reply, response.getHeaders());
  response.end(reply.body);
}
