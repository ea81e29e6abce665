// Refuses a second limiter that would share the buckets of an inline rate with the first by accident.
//
// On the nodes, such a bucket is named by its rate and its key. Only a scope can tell two limiters apart, because nothing
// else about them is the same in all processes and releases of an application.
//
// An application also makes the same limiter again: in a factory that its tests call, for each request, or when a module is
// reloaded. So only limiters that are made in one go are refused. A later one shares the buckets, which can only make a
// limit stricter, and that is logged if the earlier one stays in use.

import { rareLog } from "../log.js";
import { isRate, nameOfRate } from "../rates.js";
import { MOVE_RATE } from "./limit-options.js";

/** @import { Nodes } from "../nodes.js" */
/** @import { Checked } from "./limit-options.js" */

/**
 * `isFresh` holds until the code that has made the limiter yields. `rival` describes the next limiter with its rate.
 * @typedef {{ hasScope: boolean, hasPolicy: boolean, isFresh: boolean, rival?: string }} Claim
 */

/** How many rates of a client are remembered. A limiter that is made for each request may have any rate. */
const RATES_MAX = 1_000;

/**
 * For each rate whose keys have no prefix: its latest limiter, and whether any has had a request. Copies of this package
 * don't share it, because Next.js makes a limiter of a common module once in each bundle.
 * @type {WeakMap<Nodes, Map<string, { latest?: Claim, hasServed: boolean }>>}
 */
const ratesOfClients = new WeakMap();

/**
 * Throws if another limiter of the client has just been made with one of these rates, unless both name a scope.
 * @param {Nodes} nodes
 * @param {Checked} options
 * @param {boolean} hasAsyncSetup Whether the framework yields during its setup. Then "just" lasts until the first request.
 * @returns {() => void} The limiter calls it for each request.
 */
export function claimRates(nodes, { policies, slots, reserves, scope }, hasAsyncSetup) {
  const rates = scope ? [] : [...policies, ...reserves].filter(isRate);
  if (rates.length === 0) return () => {};
  const known = ratesOfClients.get(nodes) ?? new Map();
  ratesOfClients.set(nodes, known);
  if (known.size >= RATES_MAX) known.clear();
  /** @type {Claim} */
  const claim = { hasScope: scope === "", hasPolicy: ![...policies, ...slots, ...reserves].every(isRate), isFresh: true };
  const states = rates.map((rate) => {
    const state = known.get(nameOfRate(rate)) ?? { hasServed: false };
    known.set(nameOfRate(rate), state);
    const { latest: first, hasServed } = state;
    if (first === undefined || (first.hasScope && claim.hasScope)) return state;
    const remedy =
      first.hasPolicy || claim.hasPolicy
        ? `${MOVE_RATE}, or use one limiter in both places`
        : 'give each its own scope, like { scope: "login" }, or the same scope if they should share';
    const conflict = `another limiter has the rate ${rate} too, so both count in the same buckets: ${remedy}`;
    if (first.isFresh && !hasServed) throw new RangeError(conflict);
    first.rival = conflict;
    return state;
  });
  for (const state of states) state.latest = claim;
  if (!hasAsyncSetup) void Promise.resolve().then(() => (claim.isFresh = false));
  const log = rareLog("warn");
  let isUsed = false;
  return () => {
    // A limiter that is made for one request may be overtaken by the next before it runs.
    if (isUsed && claim.rival) log(claim.rival);
    if (!isUsed) for (const state of states) state.hasServed = isUsed = true;
  };
}
