// Rate limits: one check of one or more buckets, and the calls that extend and settle its lease.

import { asName, Call, refusal } from "./nodes.js";
import { isRate } from "./rates.js";

/** @import { Decision, Limit, LimitResult, Period } from "../index.js" */
/** @import { NodeResponse } from "./response.js" */

/** @typedef {{ policy: string, key: string, cost: number }} Item Limits on the same policy and key are one item. */

/**
 * @param {Limit[]} limits
 * @param {string} [requestId]
 * @param {number} [leaseMs]
 * @returns {Call}
 */
export function checkCall(limits, requestId, leaseMs) {
  const items = limits.map((limit) => {
    const item = { ...limit };
    if (item.cost === undefined) item.cost = 1;
    return item;
  });
  return call("check", items, requestId, leaseMs);
}

const ids = { at: NaN, prefix: "", count: 0 };

/**
 * The ids of one millisecond share a random prefix, because drawing one costs more than the rest of a check's body.
 * @returns {string} It includes the time, because the restored snapshots of a process may draw the same random numbers.
 */
export function newCheckId() {
  const now = Date.now();
  // `join` makes a flat string. V8 would walk the many parts of a UUID again for each body.
  if (now !== ids.at) Object.assign(ids, { at: now, prefix: [crypto.randomUUID(), now % 1e9, ""].join("."), count: 0 });
  return ids.prefix + (ids.count++).toString(36);
}

/**
 * Gives a check that names a stored policy an id, so that its retries charge a quota once. Nodes ignore it for rates.
 * @param {Call} call
 * @returns {Call}
 */
export function withRetryId(call) {
  if (!call.namesPolicy) return call;
  call.checkId = newCheckId();
  call.body = `${call.body.slice(0, -1)},"retry_id":"${call.checkId}"}`;
  return call;
}

/**
 * @param {Limit[]} limits
 * @returns {Item[]}
 */
export function itemsOf(limits) {
  /** @type {Item[]} */
  const items = [];
  for (const { policy, key, cost = 1 } of limits) {
    const known = items.find((item) => item.policy === policy && item.key === key);
    if (known) known.cost += cost;
    else items.push({ policy, key, cost });
  }
  return items;
}

/**
 * Extends the leases of these limits by `extensionMs`, or else settles them.
 * @param {Limit[]} limits
 * @param {string} requestId
 * @param {number} [extensionMs]
 * @returns {Call}
 */
export function leaseCall(limits, requestId, extensionMs) {
  const isExtension = extensionMs !== undefined;
  const reserved = limits.filter(({ reserve }) => reserve !== false);
  const items = reserved.map((limit) => ({ ...limit, plan: undefined, reserve: undefined, anonymous: undefined, cost: isExtension ? undefined : limit.cost }));
  return call(isExtension ? "extend" : "settle", items, requestId, extensionMs);
}

/**
 * @param {string} operation
 * @param {(Partial<Limit> & { rate?: string })[]} checks They are copies, and are changed in place, because this runs for each request.
 * @param {string} [requestId]
 * @param {number} [leaseMs]
 * @returns {Call}
 */
function call(operation, checks, requestId, leaseMs) {
  const routingKey = `${checks[0]?.policy}\n${checks[0]?.key}`;
  let rates = 0;
  for (const check of checks) {
    check.key = asName(check.key);
    if (!isRate(String(check.policy))) continue;
    check.rate = check.policy;
    check.policy = undefined;
    rates++;
  }
  const made = new Call("POST", `/v1/limits/${operation}`, { checks, request_id: asName(requestId), lease_ms: leaseMs }, routingKey);
  made.namesPolicy = rates < checks.length;
  return made;
}

/**
 * @param {NodeResponse} response
 * @returns {Decision}
 */
export function decide(response) {
  const decision = decisionOf(response);
  if (decision === undefined) throw refusal(response);
  return decision;
}

/**
 * Returns `undefined` if the node has not decided.
 * @param {Pick<NodeResponse, "json" | "fields">} response
 * @returns {Decision | undefined}
 */
export function decisionOf(response) {
  /** @type {LimitResult[]} */
  const results = (response.json.results ?? []).map(resultOf);
  if (results.length === 0) return undefined;
  // The limit that refuses longest comes first, and then the one with the smallest share left. Shadows come last.
  /** @type {(result: LimitResult) => number} */
  const rank = ({ allowed, retryAfterMs, remaining, limit, shadow }) => (allowed ? remaining / (limit || 1) + (shadow ? 2 : 0) : -1 - (retryAfterMs ?? Infinity));
  const reported = results.reduce((best, result) => (rank(result) < rank(best) ? result : best));
  const verdict = results.find(({ wouldRefuse }) => wouldRefuse) ?? results.find(({ wouldRefuse }) => wouldRefuse === false);
  return { ...reported, ...(verdict && { wouldRefuse: verdict.wouldRefuse }), headers: limitHeaders(response), results };
}

/**
 * Returns the `RateLimit` headers and `Retry-After`.
 * @param {Pick<NodeResponse, "fields">} response
 * @returns {Record<string, string>}
 */
export function limitHeaders({ fields }) {
  /** @type {Record<string, string>} */
  const headers = {};
  for (const name in fields) if (name.startsWith("ratelimit") || name === "retry-after") headers[name] = fields[name];
  return headers;
}

/**
 * @param {Record<string, any>} result
 * @returns {LimitResult}
 */
function resultOf({ allowed, remaining, retry_after_ms: retryAfterMs, limit, reset_after_ms: resetAfterMs, degraded = null, ...more }) {
  const { plan, used, reserved, debt, period, denied_by: deniedBy, reason, shadow, would_refuse: wouldRefuse } = more;
  const optional = { plan, used, reserved, debt, period: period && periodOf(period), deniedBy, reason, shadow, wouldRefuse };
  const reported = Object.entries(optional).filter(([, value]) => value !== undefined);
  return { allowed, remaining, retryAfterMs, limit, resetAfterMs, degraded, ...Object.fromEntries(reported) };
}

/** @type {(period: { start: string, end: string }) => Period} */
export const periodOf = ({ start, end }) => ({ start: new Date(start), end: new Date(end) });
