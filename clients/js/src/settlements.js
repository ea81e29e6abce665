// Sends settlements and refunds. A key must not pay for work that never began, so they are retried in the background.

import { performance } from "#clock";
import { logUnstored } from "./backlog.js";
import { refusal, TRY_MAX_MS } from "./nodes.js";
import { sleep } from "./retries.js";

/** @import { NodeResponse } from "./response.js" */
/** @import { Item } from "./limits.js" */
/** @import { Call, Nodes } from "./nodes.js" */

/** @typedef {{ call: Call, kind: "settlement" | "refund", items: Item[] }} Ending */

/** @type {(ending: Ending) => string} */
const describe = ({ kind, items }) => `the ${kind} of ${items.map(({ policy, key, cost }) => `${cost} for the key ${JSON.stringify(String(key))} under the policy ${JSON.stringify(policy)}`).join(", ")}`;

/**
 * Settles or refunds what a check has certainly taken. Waits up to `deadlineMs` for them, and never fails.
 * @param {Nodes} nodes
 * @param {Ending[]} endings
 * @param {number} deadlineMs
 * @returns {Promise<void>}
 */
export async function sendSettlements(nodes, endings, deadlineMs) {
  /** @type {(ending: Ending) => Promise<void>} */
  const send = (ending) => {
    /** @type {import("./backlog.js").Step<void>} */
    const step = async (ms, signal) => {
      const response = await nodes.request(ending.call, ms, signal);
      if (response.status !== 200) logUnstored(describe(ending), refusal(response));
    };
    return nodes.backlog.persist(step, () => describe(ending), Math.max(deadlineMs, TRY_MAX_MS)).catch(() => {});
  };
  const waiting = new AbortController();
  await Promise.race([Promise.all(endings.map(send)), sleep(deadlineMs, waiting.signal)]);
  waiting.abort();
}

/**
 * Settles or refunds what a check with an unknown outcome may have taken. Most such checks have taken nothing. After `close`,
 * it is sent only once.
 * @param {Nodes} nodes
 * @param {Ending} ending
 * @param {number} closeCount How often the client was closed before the check.
 */
export function sendPendingRefund(nodes, ending, closeCount) {
  const what = () => `${describe(ending)}, whose check may have arrived`;
  if (closeCount < nodes.closeCount) {
    const once = new AbortController();
    nodes.request(ending.call, TRY_MAX_MS, once.signal).catch(() => logUnstored(what(), "the client is closed"));
    return once.abort();
  }
  /** @type {(againAt?: number) => void} */
  const add = (againAt) =>
    nodes.backlog.addDoubtful(async (deadlineMs, signal) => {
      if (againAt !== undefined) await sleep(Math.max(againAt - performance.now(), 0), signal);
      const { status } = await nodes.request(ending.call, deadlineMs, signal);
      // The check may still be on its way.
      if (status === 404 && againAt === undefined && !signal.aborted) add(performance.now() + TRY_MAX_MS);
    }, what);
  add();
}

/** @param {NodeResponse} response */
export function expectDone(response) {
  if (response.status !== 200) throw refusal(response);
}
