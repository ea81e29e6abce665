// Refunds the quotas of a check whose work never began or has failed. Rates keep their count, and a lease settles what it has reserved.

import { NodeResponse } from "./response.js";
import { checkCall, itemsOf, withRetryId } from "./limits.js";
import { asName, Call } from "./nodes.js";
import { sendPendingRefund, sendSettlements } from "./settlements.js";

/** @import { Limit } from "../index.js" */
/** @import { Undecided } from "./batches/queue.js" */
/** @import { Item } from "./limits.js" */
/** @import { Nodes } from "./nodes.js" */
/** @import { Ending } from "./settlements.js" */

/** @typedef {(deadlineMs: number) => Promise<void>} Refund It waits for the quotas that were charged for certain, and never fails. */

/** @type {(result: { period?: unknown, degraded?: unknown }) => unknown} */
const mayBeCharged = ({ period, degraded }) => period || degraded;

/**
 * Returns the refund of a check, or `undefined` if the check can't have charged a quota.
 * @param {Nodes} nodes
 * @param {Limit[]} limits Those with `reserve` are left to their lease.
 * @param {{ call: Call, outcome?: NodeResponse | Undecided, closeCount: number }} check
 * @returns {Refund | undefined}
 */
export function refundOf(nodes, limits, { call, outcome, closeCount }) {
  if (call.checkId === undefined) return undefined;
  const response = outcome instanceof NodeResponse ? outcome : undefined;
  const isAdmitted = response?.status === 200;
  if (isAdmitted && !response.json.results?.some(mayBeCharged)) return undefined;
  /** @type {Limit[]} */
  const charged = [];
  /** @type {Limit[]} */
  const unconfirmed = [];
  for (let at = 0; at < limits.length; at++) {
    const result = response?.json.results?.[at];
    if (limits[at].reserve) continue;
    if (isAdmitted && result?.period) charged.push(limits[at]);
    else if ((result?.degraded || (call.mayHaveApplied && !isAdmitted)) && nodes.policies.mayBeQuota(limits[at].policy)) unconfirmed.push(limits[at]);
  }
  if (charged.length + unconfirmed.length === 0) return undefined;
  /** @type {(item: Item) => Ending} */
  const endingOf = ({ policy, key, cost }) => ({
    call: new Call("POST", "/v1/limits/refund", { policy, key: asName(key), cost, request_id: call.checkId }, `${policy}\n${key}`),
    kind: "refund",
    items: [{ policy, key, cost }],
  });
  return async (deadlineMs) => {
    for (const item of itemsOf(unconfirmed)) sendPendingRefund(nodes, endingOf(item), closeCount);
    if (charged.length > 0) await sendSettlements(nodes, itemsOf(charged).map(endingOf), deadlineMs);
  };
}

/**
 * Sends a check for which the caller has no id of its own. Unless the check is admitted, its quotas are refunded.
 * @param {Nodes} nodes
 * @param {Limit[]} limits
 * @returns {Promise<NodeResponse>}
 */
export async function checkOrRefund(nodes, limits) {
  const { closeCount } = nodes;
  const copies = limits.map((limit) => ({ ...limit }));
  const call = withRetryId(checkCall(copies));
  /** @type {NodeResponse | undefined} */
  let outcome;
  try {
    return (outcome = await nodes.requestCheck(call));
  } finally {
    if (outcome?.status !== 200) void refundOf(nodes, copies, { call, outcome, closeCount })?.(0);
  }
}
