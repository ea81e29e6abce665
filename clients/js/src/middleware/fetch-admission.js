// Ends an admission with the Response of a `fetch` handler.

import { asFailure, lengthOf, waive } from "./admission.js";
import { attemptOf } from "./attempt.js";
import { limitHeadersOf, mergeLimitHeaders } from "./limit-headers.js";
import { refuseProxy } from "./next-proxy.js";
import { handling } from "./origins.js";

/** @import { Admission } from "./admission.js" */

/**
 * Runs the handler, and returns its response with the headers of the limit.
 * @param {Request} request
 * @param {Admission} admission
 * @param {() => Response | Promise<Response>} handle
 * @returns {Promise<Response>}
 */
export async function watch(request, admission, handle) {
  const response = await (admission.isOpen ? settling(request, admission, handle) : admission.isRefundable ? refunding(request, admission, handle) : handle());
  // A switch of protocols can't be copied.
  if (admission.headers["ratelimit-remaining"] === undefined || response.status < 200) return response;
  // The headers of a redirect or of a fetched response can't be changed.
  const copy = new Response(response.body, response);
  const { headers } = copy;
  const merged = headers.has("ratelimit-remaining") ? mergeLimitHeaders(admission.headers, limitHeadersOf((name) => headers.get(name)), response.status === 429) : admission.headers;
  for (const [name, value] of Object.entries(merged)) {
    if (value === undefined) headers.delete(name);
    else headers.set(name, value);
  }
  return copy;
}

/**
 * A handler that passes the signal on fails when its client hangs up, so its status doesn't count. One with an idempotency key
 * goes on. The idempotency middleware replaces the signal, so this is called before the handler.
 * @type {(request: Request, signal?: AbortSignal) => (status: number) => number | undefined}
 */
const statusUnlessLeft = (request, signal = request.signal) => (status) => (signal?.aborted && attemptOf(request) === undefined ? undefined : status);

/** @type {(error: unknown) => number} */
const statusOfThrown = (error) => (error instanceof Response ? error.status : 500);

/**
 * Runs the handler under a quota without a lease, for which only the status matters.
 * @param {Request} request
 * @param {Admission} admission
 * @param {() => Response | Promise<Response>} handle
 * @returns {Promise<Response>}
 */
async function refunding(request, admission, handle) {
  const unlessLeft = statusUnlessLeft(request);
  try {
    const response = await handling(request, handle);
    await admission.end(unlessLeft(response.status));
    return response;
  } catch (error) {
    await admission.end(unlessLeft(statusOfThrown(error)));
    throw error;
  }
}

/**
 * Runs the handler. Returns its response with a body that settles when it ends, breaks off or is cancelled.
 * @param {Request} request
 * @param {Admission} admission
 * @param {() => Response | Promise<Response>} handle
 * @returns {Promise<Response>}
 */
async function settling(request, admission, handle) {
  const [{ signal }, unlessLeft] = [request, statusUnlessLeft(request)];
  try {
    const response = await handling(request, handle);
    refuseProxy(response, "a rateLimit with slots, reserve, counts or resets", () => void waive(request));
    const status = unlessLeft(response.status);
    const length = lengthOf(request.method, response.status, response.headers.get("content-length"));
    if (response.body === null || length === 0) {
      await admission.end(status);
      return response;
    }
    return new Response(watched(response.body.getReader(), { status, length, isStream: isStream(response) }, signal, admission), response);
  } catch (error) {
    await admission.end(unlessLeft(statusOfThrown(error)));
    throw error;
  }
}

/** @type {(response: Response) => boolean} */
const isStream = ({ headers }) => headers.has("transfer-encoding") || Boolean(headers.get("content-type")?.startsWith("text/event-stream"));

/**
 * @param {ReadableStreamDefaultReader<Uint8Array>} reader
 * @param {{ status: number | undefined, length: number, isStream: boolean }} head
 * @param {AbortSignal} signal
 * @param {Admission} admission
 * @returns {ReadableStream<Uint8Array>}
 */
function watched(reader, { status, length, isStream }, signal, admission) {
  let read = 0;
  /** @type {(mayHaveFailed: boolean) => Promise<void>} */
  const end = (mayHaveFailed) => admission.end(status !== undefined && mayHaveFailed && read === 0 ? asFailure(status) : status);
  let isCancelled = false;
  /** @type {(reason: unknown) => Promise<void>} */
  async function cancel(reason) {
    if (isCancelled) return;
    isCancelled = true;
    admission.leave(status);
    // A generator runs its `finally` blocks first.
    await reader.cancel(reason).catch(() => {});
    admission.endOnceCostIsSet();
  }
  // A server may drop the response for a client that has left, without cancelling its body.
  if (signal.aborted) void cancel(signal.reason);
  else signal.addEventListener("abort", () => cancel(signal.reason), { once: true });
  /** @type {(stream: ReadableStreamDefaultController<Uint8Array>) => Promise<void>} */
  async function pull(stream) {
    const { done, value } = await reader.read().catch(async (error) => {
      await end(true);
      throw error;
    });
    read += value?.length ?? 0;
    // Hono's `streamSSE` and `streamText` catch an exception, and only end the stream.
    if ((done || read >= length) && !isCancelled) await end(isStream);
    if (done) stream.close();
    else stream.enqueue(value);
  }
  // With room for two chunks, a body of one chunk ends even if nobody reads it.
  return new ReadableStream({ pull, cancel }, { highWaterMark: 2 });
}
