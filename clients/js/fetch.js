// Limits and idempotency keys around a handler that takes a Request and returns a Response. fetch.d.ts describes the
// functions.

import { concat } from "./src/bytes.js";
import { watch } from "./src/middleware/fetch-admission.js";
import { Keeper } from "./src/middleware/idempotency.js";
import { Limiter } from "./src/middleware/rate-limit.js";
import { HANDLER_FAILED, INCOMPLETE, Reply } from "./src/middleware/replies.js";
import { BODY_BYTES_MAX } from "./src/middleware/stored.js";

/** @import { Bytes } from "./src/bytes.js" */
/** @import { RunningAttempt } from "./src/middleware/attempt.js" */

export { costOf } from "./src/middleware/admission.js";
export { attemptOf } from "./src/middleware/attempt.js";

/** @type {typeof import("./fetch.js").rateLimit} */
export function rateLimit(onceward, limit, options) {
  if (typeof options?.key !== "function") throw new TypeError("key must be a function, because a Request has no client address");
  const limiter = new Limiter(onceward, limit, options);
  return (handler) => async (request, ...rest) => {
    const verdict = await limiter.admit(request);
    if (verdict instanceof Reply) return responseOf(verdict);
    const response = await watch(request, verdict, () => handler(request, ...rest));
    // The headers of a limit further inside count more. A switch of protocols can't be copied.
    if (verdict.headers.length === 0 || response.headers.has("ratelimit-limit") || response.status < 200) return response;
    // The headers of a redirect or of a fetched response can't be changed.
    const copy = new Response(response.body, response);
    for (const [name, value] of verdict.headers) copy.headers.set(name, value);
    return copy;
  };
}

/** @type {typeof import("./fetch.js").idempotency} */
export function idempotency(onceward, options) {
  const keeper = new Keeper(onceward, options);
  return (handler) => (request, ...rest) => {
    const answered = once(keeper, request, () => handler(request, ...rest));
    // Cloudflare Workers stop a request whose client has left, unless its context is told to wait.
    const context = /** @type {any[]} */ (rest).find((argument) => typeof argument?.waitUntil === "function");
    context?.waitUntil(answered.catch(() => {}));
    return answered;
  };
}

/**
 * @param {Keeper<Request>} keeper
 * @param {Request} request
 * @param {() => Response | Promise<Response>} handle
 * @returns {Promise<Response>}
 */
async function once(keeper, request, handle) {
  const { pathname, search } = new URL(request.url);
  const attempt = await keeper.begin(request, {
    method: request.method,
    target: pathname + search,
    header: (name) => request.headers.get(name) ?? undefined,
    body: (bytesMax) => read(request.clone().body, bytesMax).then(({ first }) => first, () => INCOMPLETE),
  });
  if (attempt instanceof Reply) return responseOf(attempt);
  if (attempt === undefined) return await handle();
  // A handler that passes the signal on would stop halfway when the client hangs up.
  Object.defineProperty(request, "signal", { value: new AbortController().signal });
  try {
    // A retry may come from a client that reads no compressed responses.
    request.headers.set("accept-encoding", "identity");
  } catch {
    // Some runtimes don't let the headers of a request change.
  }
  return await run(attempt, handle);
}

/**
 * @param {RunningAttempt} attempt
 * @param {() => Response | Promise<Response>} handle
 * @returns {Promise<Response>}
 */
async function run(attempt, handle) {
  let response, body;
  try {
    response = await handle();
    body = await read(response.body, BODY_BYTES_MAX);
  } catch (error) {
    await attempt.finish(HANDLER_FAILED.status, HANDLER_FAILED.headers, HANDLER_FAILED.body);
    throw error;
  }
  const { first, rest } = body;
  const reply = await attempt.finish(response.status, [...response.headers], rest ? undefined : first);
  if (reply) {
    rest?.cancel().catch(() => {});
    return responseOf(reply);
  }
  if (rest === undefined) return new Response(first.length > 0 ? first : null, response);
  const whole = new ReadableStream({
    start: (stream) => stream.enqueue(first),
    pull: (stream) => rest.read().then(({ done, value }) => (done ? stream.close() : stream.enqueue(value))),
    cancel: (reason) => rest.cancel(reason),
  });
  return new Response(whole, response);
}

/**
 * Reads a body, or a little more of it than `bytesMax`. Then `rest` has the remainder.
 * @param {ReadableStream<Uint8Array> | null} body
 * @param {number} bytesMax
 * @returns {Promise<{ first: Bytes, rest?: ReadableStreamDefaultReader<Uint8Array> }>}
 */
async function read(body, bytesMax) {
  const reader = body?.getReader();
  const chunks = [];
  for (let length = 0; length <= bytesMax; ) {
    const chunk = (await reader?.read())?.value;
    if (chunk === undefined) return { first: concat(chunks) };
    chunks.push(chunk);
    length += chunk.length;
  }
  return { first: concat(chunks), rest: reader };
}

/** @type {(reply: Reply) => Response} */
const responseOf = ({ status, headers, body }) => new Response(body.length > 0 ? body : null, { status, headers });
