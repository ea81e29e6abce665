// The options of `rateLimit`. A mistake in them is an error when the application starts.

import { checkLength, COST_MAX } from "../leases.js";
import { isRate } from "../limits.js";
import { withDefaults } from "./options.js";

/** @import { LimitOptions } from "../../index.js" */

/**
 * @typedef {"plan" | "counts" | "leaseMs"} Optional
 * @typedef {Required<Omit<LimitOptions<any>, Optional>> & Pick<LimitOptions<any>, Optional>} Given
 * @typedef {Omit<Given, "slots"> & { policies: string[], slots: string[], reserves: string[] }} Checked
 */

const CHECKS_MAX = 16;

/** @type {Given} */
const DEFAULTS = {
  key: () => undefined,
  cost: 1,
  when: () => true,
  scope: "",
  failOpen: true,
  timeoutMs: 1_000,
  plan: undefined,
  slots: [],
  reserve: {},
  counts: undefined,
  leaseMs: undefined,
};

/**
 * @param {string | string[]} limit
 * @param {LimitOptions<any>} [given]
 * @returns {Checked}
 */
export function limitOptions(limit, given) {
  const options = withDefaults(given, DEFAULTS);
  const { cost, timeoutMs, plan, reserve, counts, leaseMs } = options;
  if (!isRecord(reserve) || !Object.values(reserve).every(isEstimate)) {
    throw new TypeError("reserve must have an estimate of at least 1 or a function for each policy, like { tokens: 4000 }");
  }
  const [policies, slots, reserves] = [[limit].flat(), [options.slots].flat(), Object.keys(reserve)];
  const names = [...policies, ...slots, ...reserves];
  const hasLeases = names.length > policies.length || counts !== undefined;
  if (names.length === 0 || names.some((name) => typeof name !== "string")) {
    throw new TypeError('a limit is the name of a policy, a rate like "100/minute", or a list of them');
  }
  if (names.length > CHECKS_MAX || (hasLeases && new Set(names).size < names.length)) {
    throw new RangeError(`the limit, slots and reserve may name up to ${CHECKS_MAX} policies, and each of them once`);
  }
  if (slots.some(isRate)) throw new RangeError("slots must name policies with the algorithm concurrency, not rates");
  if (!(timeoutMs > 0)) throw new RangeError("timeoutMs must be more than 0");
  if (cost !== 1 && policies.length === 0) throw new RangeError("cost needs a limit; reserve has its own estimates, and a request takes one slot");
  if (plan !== undefined) {
    if (!["string", "function"].includes(typeof plan)) throw new TypeError("plan must be the name of a plan, or a function");
    if (names.every(isRate)) throw new RangeError("plan needs a stored policy, because a rate has no plans");
  }
  if (counts !== undefined) {
    if (!Array.isArray(counts) || counts.length === 0 || !counts.every(isStatus)) throw new TypeError("counts must be a list of statuses, like [401, 403]");
    if (names.length === slots.length) throw new RangeError("counts needs a limit or reserve, because a slot is freed with every status");
  }
  if (leaseMs !== undefined) {
    checkLength(leaseMs);
    if (!hasLeases) throw new RangeError("leaseMs needs slots, reserve or counts");
  }
  return { ...options, policies, slots, reserves };
}

/** @type {(value: unknown) => boolean} */
const isRecord = (value) => typeof value === "object" && value !== null && !(Symbol.iterator in value);

/** @type {(value: any) => boolean} */
const isEstimate = (value) => typeof value === "function" || (Number.isInteger(value) && value >= 1 && value <= COST_MAX);

/** @type {(value: number) => boolean} */
const isStatus = (value) => Number.isInteger(value) && value >= 100 && value < 600;
