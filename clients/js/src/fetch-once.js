// Calls to other APIs that take an `Idempotency-Key`.

import { withFixedBoundary } from "./multipart.js";
import { retry, within } from "./retries.js";

/** How long an API may take for one try, unless the caller has a signal of its own. */
const RESPONSE_MAX_MS = 30_000;
const BACKOFF_MAX_MS = 30_000;

/** @type {typeof import("../index.js").fetchOnce} */
export async function fetchOnce(url, init = {}, options = {}) {
  const { key, deadlineMs = 60_000, alsoFinal = [], fetch = globalThis.fetch } = options;
  const request = url instanceof Request ? url : undefined;
  const signal = init.signal ?? request?.signal;
  const headers = new Headers(init.headers ?? request?.headers);
  headers.set("idempotency-key", key || headers.get("idempotency-key") || crypto.randomUUID());
  const body = await buffered(init.body ?? request?.clone().body, headers, init.body === undefined);

  /** @param {AbortSignal} timeout */
  const exchange = async (timeout) => {
    // The caller's signal also aborts the reading of the final response.
    const response = await fetch(url, { ...init, headers, body, signal: signal ? AbortSignal.any([timeout, signal]) : timeout });
    const isFinal = alsoFinal.includes(response.status) || (await isFinalResponse(response));
    // A response that nobody reads keeps its connection.
    if (!isFinal) await response.body?.cancel();
    return { response, isFinal };
  };
  const tryMaxMs = init.signal ? Infinity : RESPONSE_MAX_MS;
  /** @type {(tries: number, leftMs: number) => ReturnType<typeof exchange>} */
  const send = (_, leftMs) => within(Math.min(leftMs, tryMaxMs), exchange);
  // Tests skip these long pauses with fake timers.
  return await retry(send, { deadlineMs, backoffMaxMs: BACKOFF_MAX_MS, signal, clock: globalThis });
}

/**
 * Reads a body into memory, so that every try sends the same bytes. It sets the content type that `fetch` would set.
 * @param {BodyInit | null | undefined} body
 * @param {Headers} headers
 * @param {boolean} isOfRequest The body comes from a `Request`, which has drawn its boundary already.
 * @returns {Promise<BodyInit | null | undefined>}
 */
async function buffered(body, headers, isOfRequest) {
  if (body === undefined || body === null || typeof body === "string") return body;
  const encoded = new Response(body);
  const bytes = new Uint8Array(await encoded.arrayBuffer());
  if (headers.has("content-type") && !isOfRequest) return bytes;
  const drawn = headers.get("content-type") ?? encoded.headers.get("content-type");
  if (drawn === null) return bytes;
  const [fixed, contentType] = await withFixedBoundary(bytes, drawn);
  headers.set("content-type", contentType);
  if (fixed !== bytes) headers.delete("content-length");
  return fixed;
}

/**
 * @param {Response} response
 * @returns {Promise<boolean>}
 */
async function isFinalResponse(response) {
  if ((response.headers.get("idempotent-replayed") ?? "false") !== "false") return true;
  if (response.status !== 409) return response.status < 500 && ![425, 429].includes(response.status);
  const problem = await response.clone().json().catch(() => undefined);
  return ["indeterminate", "answer_not_kept"].includes(problem?.code);
}
