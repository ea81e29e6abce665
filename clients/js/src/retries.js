// Requests that are retried until they get a final response.

import * as realClock from "#clock";
import { Unavailable } from "./errors.js";

/** @typedef {Pick<typeof globalThis, "clearTimeout" | "setTimeout"> & { performance: { now(): number } }} Clock */

/** The backoff before a retry is random, up to a limit that starts here and doubles. */
const BACKOFF_FIRST_MS = 100;
/** A timer with a longer delay fires at once. */
export const TIMER_MAX_MS = 2 ** 31 - 1;

/**
 * @param {number} ms
 * @param {AbortSignal | null} [signal]
 * @param {Clock} [clock]
 * @returns {Promise<void>}
 */
export function sleep(ms, signal, { clearTimeout, setTimeout } = realClock) {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const abort = () => {
      clearTimeout(timer);
      reject(signal?.reason);
    };
    const wake = () => {
      signal?.removeEventListener("abort", abort);
      resolve();
    };
    const timer = setTimeout(wake, Math.min(ms, TIMER_MAX_MS));
    signal?.addEventListener("abort", abort, { once: true });
  });
}

/**
 * Runs `exchange` with a signal that aborts if it takes longer than `ms`.
 * @template T
 * @param {number} ms
 * @param {(signal: AbortSignal) => Promise<T>} exchange
 * @returns {Promise<T>}
 */
export async function within(ms, exchange) {
  const controller = new AbortController();
  const timer = setTimeout(() => controller.abort(new DOMException("no answer in time", "TimeoutError")), Math.min(ms, TIMER_MAX_MS));
  try {
    return await exchange(controller.signal);
  } finally {
    clearTimeout(timer);
  }
}

/** @type {(header: string) => number} `Retry-After` has seconds or an HTTP date. Of the dates, only the oldest form lacks its "GMT". */
const retryAfterMs = (header) => Math.max((Number.isNaN(Number(header)) ? Date.parse(header.replace(/( GMT)?$/, " GMT")) - Date.now() : 1_000 * Number(header)) || 0, 0);

/**
 * Calls `send` with the number of the try and the time that is left, until a response is final. Each of the `servers`
 * is tried once before the first backoff: one that fails says nothing about the next. No wait is longer than
 * `waitMaxMs`, whatever `Retry-After` says.
 * @template {{ url: string, status: number, headers: Headers }} T
 * @param {(tries: number, leftMs: number) => Promise<{ response: T, isFinal: boolean }>} send
 * @param {{ deadlineMs: number, backoffMaxMs: number, waitMaxMs?: number, servers?: number, signal?: AbortSignal | null, clock?: Clock }} options
 * @returns {Promise<T>}
 */
export async function retry(send, { deadlineMs, backoffMaxMs, waitMaxMs = Infinity, servers = 1, signal, clock = realClock }) {
  const { performance } = clock;
  const end = performance.now() + deadlineMs;
  for (let tries = 0; ; tries++) {
    let waitMs = 0;
    let failure;
    signal?.throwIfAborted();
    try {
      const { response, isFinal } = await send(tries, Math.max(end - performance.now(), 1));
      if (isFinal) return response;
      // The other half is left for the jitter.
      waitMs = Math.min(retryAfterMs(response.headers.get("retry-after") ?? ""), waitMaxMs / 2);
      failure = new Unavailable(`${response.url}: status ${response.status}`);
    } catch (error) {
      signal?.throwIfAborted();
      // The error of `fetch` only says "fetch failed", and its cause says why.
      failure = error instanceof Unavailable ? error : new Unavailable(String(Object(error).cause ?? error), { cause: error });
    }
    const backoffs = tries + 1 - servers;
    // Clients that were told the same time don't come back at the same moment.
    const jitterMs = Math.random() * Math.max(waitMs, Math.min(backoffMaxMs, BACKOFF_FIRST_MS * 2 ** backoffs));
    waitMs = backoffs < 0 ? 0 : Math.min(waitMs + jitterMs, waitMaxMs);
    if (performance.now() + waitMs >= end) throw failure;
    await sleep(waitMs, signal, clock);
  }
}
