// Runs a handler that takes a Request and returns a Response under an idempotency key, for `fetch` handlers and Hono.

import { BODY_BYTES_MAX } from "../attempts.js";
import { concat } from "../bytes.js";
import { thrownSuccess } from "./attempt.js";
import { watchReads } from "./fingerprint.js";
import { refuseProxy } from "./next-proxy.js";
import { handling } from "./origins.js";
import { HANDLER_FAILED, INCOMPLETE } from "./replies.js";

/** @import { Bytes } from "../bytes.js" */
/** @import { RunningAttempt } from "./attempt.js" */
/** @import { Incoming } from "./idempotency.js" */
/** @import { Reply } from "./replies.js" */

/**
 * @param {Request} request
 * @returns {Incoming}
 */
export function incomingOf(request) {
  const { pathname, search } = new URL(request.url);
  return {
    method: request.method,
    target: pathname + search,
    header: (name) => request.headers.get(name) ?? undefined,
    body: (bytesMax) => read(request.clone().body, bytesMax).then(({ first }) => first, () => INCOMPLETE),
    // It is a stream, in which a function finds no field.
    watchUnparsed: (onRead) => watchReads(request, ["body"], onRead),
  };
}

/**
 * Returns the handler's response once it is stored, or the reply that takes its place.
 * @param {RunningAttempt} attempt
 * @param {Request} request
 * @param {() => Response | Promise<Response>} handle
 * @param {Headers} [earlier] The headers that earlier middleware has set. It sets them for a replay, too.
 * @returns {Promise<Response | Reply>}
 */
export async function run(attempt, request, handle, earlier) {
  // A handler that passes the signal on would stop halfway when the client hangs up.
  Object.defineProperty(request, "signal", { configurable: true, value: new AbortController().signal });
  try {
    // A retry may come from a client that reads no compressed responses.
    if (attempt.key !== undefined) request.headers.set("accept-encoding", "identity");
  } catch {
    // Some runtimes don't let the headers of a request change.
  }
  let response, body;
  try {
    response = await (async () => handling(request, handle))().catch((thrown) => {
      if (!(attempt.hasReceipt && thrown instanceof Response)) throw thrown;
      return (attempt.error = thrown);
    });
    refuseProxy(response, "idempotency", () => attempt.release());
    body = await read(attempt.passesAtOnce(response.headers.get("content-type")) ? null : response.body, BODY_BYTES_MAX);
  } catch (error) {
    attempt.error = error;
    const reply = await attempt.finish(HANDLER_FAILED.status, HANDLER_FAILED.headers, HANDLER_FAILED.body);
    if (attempt.hasReceipt && reply?.status === 409) return reply;
    if (attempt.hasReceipt && isRedirect(error)) return thrownSuccess();
    throw error;
  }
  const { first, rest } = body;
  const own = [...response.headers].filter(([name, value]) => earlier?.get(name) !== value);
  const reply = await attempt.finish(response.status, own, rest ? undefined : first);
  if (reply) {
    rest?.cancel().catch(() => {});
    return reply;
  }
  if (attempt.passesAtOnce(response.headers.get("content-type"))) return response;
  if (rest === undefined) return new Response(first.length > 0 ? first : null, response);
  const whole = new ReadableStream({
    start: (stream) => stream.enqueue(first),
    pull: (stream) => rest.read().then(({ done, value }) => (done ? stream.close() : stream.enqueue(value))),
    cancel: (reason) => rest.cancel(reason),
  });
  return new Response(whole, response);
}

/** @type {(thrown: any) => boolean} Next.js and SvelteKit throw theirs. */
const isRedirect = (thrown) => /^NEXT_REDIRECT/.test(thrown?.digest) || (thrown?.status >= 300 && thrown.status < 400);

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
