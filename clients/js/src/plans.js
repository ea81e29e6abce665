// The plans that keys are assigned to, and what keys have used.

import { keyPath } from "./billing.js";
import { periodOf } from "./limits.js";
import { asName, Call, refusal } from "./nodes.js";

/** @import { AssignmentChange, Usage } from "../index.js" */
/** @import { Nodes } from "./nodes.js" */

/**
 * @param {Nodes} nodes
 * @param {string} policy
 * @param {string} key
 * @param {string} [named] The plan that a check would name.
 * @returns {Promise<Usage>}
 */
export async function usage(nodes, policy, key, named) {
  const query = named === undefined ? "" : `?plan=${encodeURIComponent(named)}`;
  const response = await nodes.request(new Call("GET", keyPath(policy, key) + query, undefined, `${policy}\n${key}`));
  if (response.status !== 200) throw refusal(response);
  const { algorithm, plan, exempt, limit, used, remaining, reserved, debt, reset_after_ms: resetAfterMs, period, assignment: stored } = response.json;
  const assignment = stored && { plan: stored.plan, anchor: stored.anchor && new Date(stored.anchor) };
  const billing = response.json.billing ?? null;
  return { algorithm, plan, exempt, limit, used, remaining, reserved, debt, resetAfterMs, period: period && periodOf(period), assignment, billing };
}

/**
 * @param {Nodes} nodes
 * @param {string} policy
 * @param {(AssignmentChange & { key: string })[]} assignments
 * @returns {Promise<void>}
 */
export async function assign(nodes, policy, assignments) {
  // JSON has null for such a date, which would remove the anchor.
  if (assignments.some(({ anchor }) => anchor instanceof Date && Number.isNaN(anchor.getTime()))) throw new RangeError("an anchor is an invalid date");
  const named = assignments.map((assignment) => ({ ...assignment, key: asName(assignment.key) }));
  const response = await nodes.request(new Call("POST", `/v1/policies/${encodeURIComponent(policy)}/assignments`, { assignments: named }));
  if (response.status !== 200) throw refusal(response);
}
