// Refunds the quotas of a check whose work never began. Rates keep their count, and a lease settles what it has reserved.

import { Answer } from "./answer.js";
import { checkCall, itemsOf, withRetryId } from "./limits.js";
import { asName, Call } from "./nodes.js";
import { sendInDoubt, sendSettlements } from "./settlements.js";

/** @import { Limit } from "../index.js" */
/** @import { Undecided } from "./batches/queue.js" */
/** @import { Nodes } from "./nodes.js" */

/** @typedef {(deadlineMs: number) => Promise<void>} Refund It waits for the quotas that were charged for certain, and never fails. */

/** @type {(result: { period?: unknown, degraded?: unknown }) => unknown} */
const mayBeCharged = ({ period, degraded }) => period || degraded;

/**
 * Returns the refund of a check, or `undefined` if the check can't have charged a quota.
 * @param {Nodes} nodes
 * @param {Limit[]} limits Those with `reserve` are left to their lease.
 * @param {{ call: Call, outcome?: Answer | Undecided, closings: number }} check
 * @returns {Refund | undefined}
 */
export function refundOf(nodes, limits, { call, outcome, closings }) {
  if (call.checkId === undefined) return undefined;
  const answer = outcome instanceof Answer ? outcome : undefined;
  const isAdmitted = answer?.status === 200;
  if (isAdmitted && !answer.json.results?.some(mayBeCharged)) return undefined;
  /** @type {Limit[]} */
  const charged = [];
  /** @type {Limit[]} */
  const doubtful = [];
  for (let at = 0; at < limits.length; at++) {
    const result = answer?.json.results?.[at];
    if (limits[at].reserve) continue;
    if (isAdmitted && result?.period) charged.push(limits[at]);
    else if ((result?.degraded || (call.unclear && !isAdmitted)) && nodes.policies.mayBeQuota(limits[at].policy)) doubtful.push(limits[at]);
  }
  if (charged.length + doubtful.length === 0) return undefined;
  /** @type {(item: Limit) => Call} */
  const callOf = ({ policy, key, cost }) => new Call("POST", "/v1/limits/refund", { policy, key: asName(key), cost, request_id: call.checkId }, `${policy}\n${key}`);
  return async (deadlineMs) => {
    for (const item of itemsOf(doubtful)) void sendInDoubt(nodes, callOf(item), closings);
    if (charged.length > 0) await sendSettlements(nodes, itemsOf(charged).map(callOf), deadlineMs);
  };
}

/**
 * Sends a check for which the caller has no id of its own. Unless the check is admitted, its quotas are refunded.
 * @param {Nodes} nodes
 * @param {Limit[]} limits
 * @returns {Promise<Answer>}
 */
export async function checkOrRefund(nodes, limits) {
  const { closings } = nodes;
  const copies = limits.map((limit) => ({ ...limit }));
  const call = withRetryId(checkCall(copies));
  /** @type {Answer | undefined} */
  let outcome;
  try {
    return (outcome = await nodes.askCheck(call));
  } finally {
    if (outcome?.status !== 200) void refundOf(nodes, copies, { call, outcome, closings })?.(0);
  }
}
