// The options of `rateLimit`. A mistake in them is an error when the application starts.

import { checkLength, COST_MAX } from "../leases.js";
import { withDefaults } from "../options.js";
import { isRate, limitsOf } from "../rates.js";
import { checkScope, expectType, isStatusList } from "./options.js";

/** @import { LimitOptions } from "../../index.js" */

/**
 * @typedef {"key" | "when" | "scope" | "failOpen" | "timeoutMs" | "plan" | "counts" | "resets" | "leaseMs" | "refusal"} Optional
 * @typedef {Required<Omit<LimitOptions<any>, Optional>> & Pick<LimitOptions<any>, Optional>} Given
 * @typedef {Omit<Given, "slots"> & { policies: string[], slots: string[], reserves: string[], timeoutMs: number }} Checked
 */

const CHECKS_MAX = 16;
const TIMEOUT_MS = 1_000;
/** A stored policy waits up to 2 s for an election, but a node gives up after four fifths of the client's timeout. */
const POLICY_TIMEOUT_MS = 2_500;
const NO_LIMIT = 'a limit is the name of a policy, a rate like "100/minute", or a list of them';
/** The remedy for a limiter that also names a stored policy. A scope would prefix that policy's keys too, and split its quota. */
export const MOVE_RATE = "move the rate into a limiter of its own with a scope";

/** @type {Given} */
const DEFAULTS = {
  key: undefined,
  cost: 1,
  when: undefined,
  scope: undefined,
  failOpen: undefined,
  timeoutMs: undefined,
  plan: undefined,
  slots: [],
  reserve: {},
  counts: undefined,
  resets: undefined,
  leaseMs: undefined,
  refusal: undefined,
};

/**
 * @param {string | string[]} limit
 * @param {LimitOptions<any>} [given]
 * @returns {Checked}
 */
export function limitOptions(limit, given) {
  const options = withDefaults(given, DEFAULTS);
  const { cost, plan, reserve, counts, resets, leaseMs } = options;
  if (!isRecord(reserve) || !Object.values(reserve).every(isEstimate)) {
    throw new TypeError("reserve must have an estimate of at least 1 or a function for each policy, like { tokens: 4000 }");
  }
  expectType(options, "function", ["key", "when", "refusal"]);
  expectType(options, "boolean", ["failOpen"]);
  checkScope(options.scope ?? null);
  const [policies, slots, reserves] = [namesOf(limit), namesOf(options.slots), Object.keys(reserve)];
  if (namesOf(reserves).length > reserves.length) throw new RangeError("reserve must have one policy or rate for each estimate");
  const names = [...policies, ...slots, ...reserves];
  const hasLeases = names.length > policies.length || counts !== undefined;
  if (names.length === 0) throw new TypeError(NO_LIMIT);
  if (names.length > CHECKS_MAX || (hasLeases && new Set(names).size < names.length)) {
    throw new RangeError(`the limit, slots and reserve may name up to ${CHECKS_MAX} policies, and each of them once`);
  }
  if (slots.some(isRate)) throw new RangeError("slots must name policies with the algorithm concurrency, not rates");
  const { timeoutMs = names.every(isRate) ? TIMEOUT_MS : POLICY_TIMEOUT_MS } = options;
  if (!(Number.isFinite(timeoutMs) && timeoutMs > 0)) throw new RangeError("timeoutMs must be a number of more than 0");
  if (cost !== 0 && !isEstimate(cost)) throw new RangeError(`cost must be a whole number from 0 to ${COST_MAX}, or a function`);
  if (cost !== 1 && policies.length === 0) throw new RangeError("cost needs a limit; reserve has its own estimates, and a request takes one slot");
  if (plan !== undefined) {
    if (!["string", "function"].includes(typeof plan)) throw new TypeError("plan must be the name of a plan, or a function");
    if (names.every(isRate)) throw new RangeError("plan needs a stored policy, because a rate has no plans");
  }
  if (counts !== undefined) {
    if (!isStatusList(counts) || counts.length === 0) throw new TypeError("counts must be a list of statuses, like [401, 403]");
    if (names.length === slots.length) throw new RangeError("counts needs a limit or reserve, because a slot is freed with every status");
  }
  if (resets !== undefined) {
    if (!isStatusList(resets) || resets.length === 0) throw new TypeError("resets must be a list of statuses, like [302]");
    if (options.key === undefined || hasLeases) throw new RangeError("resets needs a key that names the user, and no counts, slots or reserve");
    const rate = policies.find(isRate);
    if (rate !== undefined && !options.scope && options.scope !== "") {
      const remedy = policies.every(isRate) ? 'resets needs a scope, like { scope: "login" }' : MOVE_RATE;
      throw new RangeError(`resets would also clear every other limiter with the rate ${rate}: ${remedy}`);
    }
  }
  if (leaseMs !== undefined) {
    checkLength(leaseMs);
    if (!hasLeases) throw new RangeError("leaseMs needs slots, reserve or counts");
  }
  if (options.scope && options.key === undefined && !names.every(isRate)) {
    console.warn(`onceward: with scope, the keys of the limit ${names.join(", ")} are no addresses, so no exempt address or range matches: leave out scope, and use a policy for each purpose`);
  }
  return { ...options, policies, slots, reserves, timeoutMs };
}

/**
 * @param {unknown} given
 * @returns {string[]}
 */
function namesOf(given) {
  const texts = [given].flat();
  if (!texts.every((text) => typeof text === "string")) throw new TypeError(NO_LIMIT);
  return texts.flatMap(limitsOf);
}

/** @type {(value: unknown) => boolean} */
const isRecord = (value) => typeof value === "object" && value !== null && !(Symbol.iterator in value);

/** @type {(value: any) => boolean} */
const isEstimate = (value) => typeof value === "function" || (Number.isInteger(value) && value >= 1 && value <= COST_MAX);
