// Sends settlements and refunds. A key must not pay for work that never began, so they are retried in the background.

import { BACKGROUND_MAX_MS } from "./attempts.js";
import { refusal, TRY_MAX_MS } from "./nodes.js";
import { sleep } from "./retries.js";

/** @import { Answer } from "./answer.js" */
/** @import { Call, Nodes } from "./nodes.js" */

/** How many calls about checks with an unknown outcome run at once: enough for one lost batch. In an outage, each request has one. */
const DOUBTS_MAX = 1_000;

/**
 * Sends calls about what a check has taken. Waits up to `deadlineMs` for them, and never fails.
 * @param {Nodes} nodes
 * @param {Call[]} calls
 * @param {number} deadlineMs
 * @returns {Promise<void>}
 */
export async function sendSettlements(nodes, calls, deadlineMs) {
  /** @type {(call: Call) => Promise<void>} */
  const send = (call) =>
    nodes.ask(call, BACKGROUND_MAX_MS).then(expectDone).catch((error) => {
      console.error(`onceward: ${call.path.endsWith("refund") ? "a quota was not refunded" : "the lease of a limit was not settled"}: ${error}`);
    });
  const waiting = new AbortController();
  await Promise.race([Promise.all(calls.map(send)), sleep(deadlineMs, waiting.signal)]);
  waiting.abort();
}

/**
 * Sends a call about what a check may have taken. It never fails, and after `close` it is sent only once.
 * @param {Nodes} nodes
 * @param {Call} call
 * @param {number} closings How often the client was closed before the check.
 * @returns {Promise<void>}
 */
export async function sendInDoubt(nodes, call, closings) {
  if (nodes.doubts.size >= DOUBTS_MAX) return;
  const doubt = new AbortController();
  nodes.doubts.add(doubt);
  try {
    const first = nodes.ask(call, BACKGROUND_MAX_MS, doubt.signal);
    if (closings < nodes.closings) doubt.abort();
    if ((await first).status !== 404) return;
    // The check may still be on its way.
    await sleep(TRY_MAX_MS, doubt.signal);
    await nodes.ask(call, BACKGROUND_MAX_MS, doubt.signal);
  } catch {
    // Most such checks have taken nothing, and a lease expires by itself.
  } finally {
    nodes.doubts.delete(doubt);
  }
}

/** @param {Answer} answer */
export function expectDone(answer) {
  if (answer.status !== 200) throw refusal(answer);
}
