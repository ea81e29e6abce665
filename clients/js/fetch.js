// Limits and idempotency keys around a handler that takes a Request and returns a Response. fetch.d.ts describes the
// functions.

import { costOf as costOfOrigin } from "./src/middleware/admission.js";
import { attemptOf as attemptOfOrigin } from "./src/middleware/attempt.js";
import { watch } from "./src/middleware/fetch-admission.js";
import { incomingOf, run } from "./src/middleware/fetch-attempt.js";
import { KeyHandler } from "./src/middleware/idempotency.js";
import { nodesOf } from "./src/middleware/options.js";
import { recognize } from "./src/middleware/origins.js";
import { Limiter } from "./src/middleware/rate-limit.js";
import { Reply } from "./src/middleware/replies.js";

/** @type {typeof import("./fetch.js").attemptOf} */
export const attemptOf = (/** @type {Request} */ request) => attemptOfOrigin(recognize(request));

/** @type {typeof import("./fetch.js").costOf} */
export const costOf = (request) => costOfOrigin(recognize(request));

/** @type {typeof import("./fetch.js").rateLimit} */
export function rateLimit(onceward, limit, options) {
  if (options?.key === undefined && !nodesOf(onceward).proxies) {
    throw new TypeError("a Request has no client address: give the limit a function key, or name the proxies in front of the app in the client's option proxies or in ONCEWARD_PROXIES");
  }
  const limiter = new Limiter(onceward, limit, options, rateLimit);
  return (handler) => async (request, ...rest) => {
    const verdict = await limiter.admit(recognize(request));
    return verdict instanceof Reply ? verdict.toResponse() : await watch(request, verdict, () => handler(request, ...rest));
  };
}

/** @type {typeof import("./fetch.js").idempotency} */
export function idempotency(onceward, options) {
  const keyHandler = new KeyHandler(onceward, options);
  return (handler) => (request, ...rest) => {
    const responded = once(keyHandler, recognize(request), () => handler(request, ...rest));
    // Cloudflare Workers stop a request whose client has left, unless its context is told to wait.
    const context = /** @type {any[]} */ (rest).find((argument) => typeof argument?.waitUntil === "function");
    context?.waitUntil(responded.catch(() => {}));
    return responded;
  };
}

/**
 * @param {KeyHandler<Request>} keyHandler
 * @param {Request} request
 * @param {() => Response | Promise<Response>} handle
 * @returns {Promise<Response>}
 */
async function once(keyHandler, request, handle) {
  const attempt = await keyHandler.begin(request, incomingOf(request));
  if (attempt === undefined) return await handle();
  const outcome = attempt instanceof Reply ? attempt : await run(attempt, request, handle);
  return outcome instanceof Reply ? outcome.toResponse() : outcome;
}
