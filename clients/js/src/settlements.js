// Sends settlements and refunds. A key must not pay for work that never began, so they are retried in the background.

import { BACKGROUND_MAX_MS } from "./attempts.js";
import { refusal, TRY_MAX_MS } from "./nodes.js";
import { sleep } from "./retries.js";

/** @import { NodeResponse } from "./response.js" */
/** @import { Call, Nodes } from "./nodes.js" */

/** How many refunds of checks with an unknown outcome run at once. That is enough for one lost batch, and bounds them in an outage. */
const PENDING_REFUNDS_MAX = 1_000;

/**
 * Settles or refunds what a check has certainly taken. Waits up to `deadlineMs` for them, and never fails.
 * @param {Nodes} nodes
 * @param {Call[]} calls
 * @param {number} deadlineMs
 * @returns {Promise<void>}
 */
export async function sendSettlements(nodes, calls, deadlineMs) {
  /** @type {(call: Call) => Promise<void>} */
  const send = (call) =>
    nodes.request(call, BACKGROUND_MAX_MS).then(expectDone).catch((error) => {
      console.error(`onceward: ${call.path.endsWith("refund") ? "a quota was not refunded" : "the lease of a limit was not settled"}: ${error}`);
    });
  const waiting = new AbortController();
  await Promise.race([Promise.all(calls.map(send)), sleep(deadlineMs, waiting.signal)]);
  waiting.abort();
}

/**
 * Settles or refunds what a check with an unknown outcome may have taken. It never fails, and after `close` it is sent only once.
 * @param {Nodes} nodes
 * @param {Call} call
 * @param {number} closeCount How often the client was closed before the check.
 * @returns {Promise<void>}
 */
export async function sendPendingRefund(nodes, call, closeCount) {
  if (nodes.pendingRefunds.size >= PENDING_REFUNDS_MAX) return;
  const refund = new AbortController();
  nodes.pendingRefunds.add(refund);
  try {
    const first = nodes.request(call, BACKGROUND_MAX_MS, refund.signal);
    if (closeCount < nodes.closeCount) refund.abort();
    if ((await first).status !== 404) return;
    // The check may still be on its way.
    await sleep(TRY_MAX_MS, refund.signal);
    await nodes.request(call, BACKGROUND_MAX_MS, refund.signal);
  } catch {
    // Most such checks have taken nothing, and a lease expires by itself.
  } finally {
    nodes.pendingRefunds.delete(refund);
  }
}

/** @param {NodeResponse} response */
export function expectDone(response) {
  if (response.status !== 200) throw refusal(response);
}
