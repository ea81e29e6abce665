// Ends an admission with the Response of a `fetch` handler.

import { lengthOf, waive } from "./admission.js";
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
  const response = await (admission.isOpen ? settling(request, admission, handle) : handle());
  const headers = Object.entries(admission.headers);
  // The headers of a limit further inside count more. A switch of protocols can't be copied.
  if (headers.length === 0 || response.headers.has("ratelimit-limit") || response.status < 200) return response;
  // The headers of a redirect or of a fetched response can't be changed.
  const copy = new Response(response.body, response);
  for (const [name, value] of headers) copy.headers.set(name, value);
  return copy;
}

/**
 * Runs the handler. Returns its response with a body that settles when it ends, breaks off or is cancelled.
 * @param {Request} request
 * @param {Admission} admission
 * @param {() => Response | Promise<Response>} handle
 * @returns {Promise<Response>}
 */
async function settling(request, admission, handle) {
  // The idempotency middleware replaces the signal.
  const { signal } = request;
  try {
    const response = await handling(request, handle);
    refuseProxy(response, "a rateLimit with slots, reserve, counts or resets", () => waive(request));
    const length = lengthOf(request.method, response.status, response.headers.get("content-length"));
    if (response.body === null || length === 0) {
      await admission.end(response.status, true);
      return response;
    }
    return new Response(watched(response.body.getReader(), length, signal, (isWhole) => admission.end(response.status, isWhole)), response);
  } catch (error) {
    // A handler that passes the signal on fails when its client hangs up.
    await (signal.aborted ? admission.end(undefined, false) : admission.end(error instanceof Response ? error.status : 500, true));
    throw error;
  }
}

/**
 * @param {ReadableStreamDefaultReader<Uint8Array>} reader
 * @param {number} length
 * @param {AbortSignal} signal
 * @param {(isWhole: boolean) => Promise<void>} end
 * @returns {ReadableStream<Uint8Array>}
 */
function watched(reader, length, signal, end) {
  let left = length;
  /** @type {(reason: unknown) => Promise<void>} */
  const cancel = async (reason) => void (await Promise.allSettled([end(false), reader.cancel(reason)]));
  // A server may drop the response for a client that has left, without cancelling its body.
  if (signal.aborted) void cancel(signal.reason);
  else signal.addEventListener("abort", () => cancel(signal.reason), { once: true });
  /** @type {(stream: ReadableStreamDefaultController<Uint8Array>) => Promise<void>} */
  async function pull(stream) {
    const { done, value } = await reader.read().catch(async (error) => {
      await end(false);
      throw error;
    });
    left -= value?.length ?? 0;
    if (done || left <= 0) await end(true);
    if (done) stream.close();
    else stream.enqueue(value);
  }
  // With room for two chunks, a body of one chunk ends even if nobody reads it.
  return new ReadableStream({ pull, cancel }, { highWaterMark: 2 });
}
