// Limits and idempotency keys as middleware for Hono. hono.d.ts describes the functions.

import { costOf as costOfOrigin } from "./src/middleware/admission.js";
import { attemptOf as attemptOfOrigin } from "./src/middleware/attempt.js";
import { watch } from "./src/middleware/fetch-admission.js";
import { incomingOf, run } from "./src/middleware/fetch-attempt.js";
import { KeyHandler } from "./src/middleware/idempotency.js";
import { nodesOf } from "./src/middleware/options.js";
import { recognizeContext } from "./src/middleware/origins.js";
import { Limiter } from "./src/middleware/rate-limit.js";
import { Reply } from "./src/middleware/replies.js";
import { boundaryOf, withFixedBoundary } from "./src/multipart.js";

/** @import { Context, Next } from "hono" */

/** The first line of a multipart body has a boundary of up to 70 characters. */
const BOUNDARY_LINE = /^--[\w-]{1,72}\r\n/;

/** @type {typeof import("./hono.js").attemptOf} */
export const attemptOf = (/** @type {Context} */ context) => attemptOfOrigin(recognizeContext(context));

/** @type {typeof import("./hono.js").costOf} */
export const costOf = (context) => costOfOrigin(recognizeContext(context));

/** @type {typeof import("./hono.js").rateLimit} */
export function rateLimit(onceward, limit, options) {
  if (options?.key === undefined && nodesOf(onceward).proxies === undefined) {
    throw new TypeError("Hono has no client address on most runtimes: give the limit a function key, or set the client's option proxies or ONCEWARD_PROXIES");
  }
  const limiter = new Limiter(onceward, limit, options, rateLimit);
  return async (context, next) => {
    const verdict = await limiter.admit(recognizeContext(context));
    if (verdict instanceof Reply) setResponse(context, verdict.toResponse(context.res.headers));
    else setResponse(context, await watch(context.req.raw, verdict, () => responseAfter(context, next)));
  };
}

/** @type {typeof import("./hono.js").idempotency} */
export function idempotency(onceward, options) {
  const keyHandler = new KeyHandler(onceward, options);
  return (context, next) => {
    const responded = once(keyHandler, recognizeContext(context), next);
    try {
      // Cloudflare Workers stop a request whose client has left, unless its context is told to wait.
      if (context.req.header(keyHandler.keyHeader) !== undefined) context.executionCtx.waitUntil(responded.catch(() => {}));
    } catch {
      // Other runtimes have no such context.
    }
    return responded;
  };
}

/**
 * @param {KeyHandler<any>} keyHandler
 * @param {Context} context
 * @param {Next} next
 * @returns {Promise<void>}
 */
async function once(keyHandler, context, next) {
  const incoming = incomingOf(context.req.raw);
  const { body } = incoming;
  incoming.body = (bytesMax) => (context.req.raw.bodyUsed ? cachedBody(context) : body(bytesMax));
  incoming.watchUnparsed = (onRead) => watchValidated(context, onRead);
  const attempt = await keyHandler.begin(context, incoming);
  if (attempt === undefined) return await next();
  const earlier = new Headers(context.res.headers);
  if (attempt instanceof Reply) return setResponse(context, attempt.toResponse(earlier));
  const outcome = await run(attempt, context.req.raw, () => responseAfter(context, next).finally(() => (attempt.error = context.error)), earlier);
  setResponse(context, outcome instanceof Reply ? outcome.toResponse(earlier) : outcome);
}

/**
 * Calls `onRead` when `valid` is asked for data whose validator has not run yet.
 * @param {Context} context
 * @param {() => void} onRead
 * @returns {() => void} It ends the watch.
 */
function watchValidated({ req: request }, onRead) {
  const { valid } = request;
  /** @type {(target: never) => unknown} */
  const watched = (target) => {
    const data = valid.call(request, target);
    if (data === undefined) onRead();
    return data;
  };
  Reflect.set(request, "valid", watched);
  return () => void (request.valid = valid);
}

/**
 * The body that earlier middleware has read, such as a validator.
 * @param {Context} context
 * @returns {Promise<Uint8Array>}
 */
async function cachedBody({ req: request }) {
  const bytes = await request.arrayBuffer().then((buffer) => new Uint8Array(buffer), () => undefined);
  if (bytes && !isEncodedAgain(bytes, request.header("content-type") ?? "")) return bytes;
  const form = await request.formData().catch((cause) => {
    throw new Error("onceward: the body of the request is gone; put the idempotency middleware before the one that reads it", { cause });
  });
  // A form gets a new boundary each time it is encoded.
  const encoded = new Response(form);
  return (await withFixedBoundary(new Uint8Array(await encoded.arrayBuffer()), encoded.headers.get("content-type") ?? ""))[0];
}

/**
 * Before version 5, Hono may keep only the parsed form. Then it gives that as multipart, with a boundary of its own.
 * @param {Uint8Array} bytes
 * @param {string} contentType
 * @returns {boolean}
 */
function isEncodedAgain(bytes, contentType) {
  const [line] = BOUNDARY_LINE.exec(String.fromCharCode(...bytes.subarray(0, 80))) ?? [];
  const declared = boundaryOf(contentType);
  if (line === undefined) return false;
  return declared === undefined ? /^application\/x-www-form-urlencoded/i.test(contentType) : !line.startsWith(`--${declared}`);
}

/**
 * @param {Context} context
 * @param {Next} next
 * @returns {Promise<Response>}
 */
async function responseAfter(context, next) {
  await next();
  // Hono reports this mistake only while the response is missing.
  if (!context.finalized) throw new Error("the handler has returned no Response");
  return context.res;
}

/**
 * @param {Context} context
 * @param {Response} response
 */
function setResponse(context, response) {
  // Otherwise Hono copies the headers of the response before.
  context.res = undefined;
  context.res = response;
}
