// The lease of one check, from the check to its settlement, for `reserve` and the middleware.
//
// A slot must not stay taken for work that has ended or never began. So a settlement goes on in the background if its
// deadline passes.

import { crypto } from "#crypto";
import { Answer } from "./answer.js";
import { BACKGROUND_MAX_MS } from "./attempts.js";
import { RateLimited } from "./errors.js";
import { checkCall, decisionOf, leaseCall } from "./limits.js";
import { refusal, TRY_MAX_MS } from "./nodes.js";
import { sleep } from "./retries.js";

/** @import { Cost, Limit, Reservation } from "../index.js" */
/** @import { Undecided } from "./batches/queue.js" */
/** @import { Call, Nodes } from "./nodes.js" */

/** @typedef {{ policy: string, key: string, cost: number }} Item Limits on the same policy and key are one item. */

export const COST_MAX = 1e12;
export const LEASE_DEFAULT_MS = 30_000;
/** How many leases that may not exist are given back at once. In an outage, each request has one. */
const DOUBTS_MAX = 100;

/** @implements {Cost} */
export class RealCost {
  /** @type {Set<string>} The reserved policies. */
  policies = new Set();
  /** @type {Map<string | undefined, number>} */
  #amounts = new Map();
  #isSettled = false;

  /** @type {Cost["set"]} */
  set(cost, policy) {
    if (!(Number.isInteger(cost) && cost >= 0 && cost <= COST_MAX)) throw new RangeError(`a cost must be a whole number from 0 to ${COST_MAX}, not ${cost}`);
    if (policy !== undefined && !this.policies.has(policy)) throw new RangeError(`nothing is reserved under the policy ${JSON.stringify(policy)}`);
    if (this.#isSettled) console.warn(`onceward: a cost of ${cost} comes too late: its reservation is settled`);
    this.#amounts.set(policy, cost);
  }

  /**
   * @param {Item} estimate
   * @returns {number}
   */
  settle({ policy, cost }) {
    this.#isSettled = true;
    return this.#amounts.get(policy) ?? this.#amounts.get(undefined) ?? cost;
  }
}

/** @param {number} leaseMs */
export function checkLength(leaseMs) {
  if (!(Number.isInteger(leaseMs) && leaseMs >= 100 && leaseMs <= 86_400_000)) throw new RangeError("leaseMs must be a whole number from 100 to 86400000");
}

export class Lease {
  #nodes;
  #closings = 0;
  #limits;
  #leaseMs;
  #requestId = crypto.randomUUID();
  /** @type {Item[]} */
  #held = [];
  /** @type {Item[]} No shard has confirmed these, but one may have taken them and answered too late. */
  #doubtful = [];
  /** @type {ReturnType<typeof setInterval> | undefined} */
  #renewal;

  /**
   * @param {Nodes} nodes
   * @param {Limit[]} limits
   * @param {number} leaseMs
   */
  constructor(nodes, limits, leaseMs) {
    this.#nodes = nodes;
    this.#limits = limits;
    this.#leaseMs = leaseMs;
  }

  /**
   * Returns what `ask` gets for the check. An admission is renewed until `settle`, and anything else is given back.
   * @template {Answer | Undecided} A
   * @param {(call: Call) => Promise<A>} ask Each of its tries has the same request id.
   * @param {number} [renewForMs]
   * @returns {Promise<A>}
   */
  async take(ask, renewForMs = Infinity) {
    const call = checkCall(this.#limits, this.#requestId, this.#leaseMs);
    this.#closings = this.#nodes.closings;
    const giveBack = () => {
      if (call.tries > 0) void this.#settleDoubtful(itemsOf(this.#limits).map((item) => ({ ...item, cost: 0 })));
    };
    const outcome = await ask(call).catch((error) => {
      giveBack();
      throw error;
    });
    const answer = outcome instanceof Answer ? outcome : undefined;
    const degraded = ((answer && decisionOf(answer)?.results) ?? []).map((result) => result.degraded !== null);
    if (answer?.status === 200) {
      this.#held = itemsOf(this.#limits.filter((_, at) => degraded[at] === false));
      this.#doubtful = itemsOf(this.#limits.filter((_, at) => degraded[at]));
      if (this.#held.length > 0) this.#renew(performance.now() + renewForMs);
    } else if (answer === undefined || call.tries > 1 || degraded.includes(true)) {
      giveBack();
    }
    return outcome;
  }

  /**
   * Waits up to `deadlineMs` for the settlement, and never fails. Only the first call has an effect.
   * @param {(estimate: Item) => number} costOf
   * @param {number} deadlineMs
   * @returns {Promise<void>}
   */
  async settle(costOf, deadlineMs) {
    clearInterval(this.#renewal);
    const [held, doubtful] = [this.#held, this.#doubtful].map((items) => items.splice(0).map((item) => ({ ...item, cost: costOf(item) })));
    if (doubtful.length > 0) void this.#settleDoubtful(doubtful);
    if (held.length === 0) return;
    const waiting = new AbortController();
    const settled = this.#send(held).then(expectDone).catch((error) => console.error(`onceward: the lease of a limit was not settled: ${error}`));
    await Promise.race([settled, sleep(deadlineMs, waiting.signal)]);
    waiting.abort();
  }

  /**
   * Renews the lease three times in its length. It goes on after a refusal, because each item is renewed by itself.
   * @param {number} end
   */
  #renew(end) {
    this.#renewal = setInterval(async () => {
      if (performance.now() > end) return clearInterval(this.#renewal);
      try {
        expectDone(await this.#nodes.ask(leaseCall(this.#held, this.#requestId, this.#leaseMs)));
      } catch (error) {
        // A renewal may be overtaken by the settlement.
        if (this.#held.length > 0) console.warn(`onceward: the lease of a limit was not renewed: ${error}`);
      }
    }, this.#leaseMs / 3);
    this.#renewal.unref?.();
  }

  /**
   * @param {Item[]} items
   * @param {AbortSignal} [signal]
   * @returns {Promise<Answer>}
   */
  #send(items, signal) {
    return this.#nodes.ask(leaseCall(items, this.#requestId), BACKGROUND_MAX_MS, signal);
  }

  /**
   * @param {Item[]} items
   * @returns {Promise<void>}
   */
  async #settleDoubtful(items) {
    if (this.#nodes.doubts.size >= DOUBTS_MAX) return;
    const doubt = new AbortController();
    this.#nodes.doubts.add(doubt);
    try {
      const first = this.#send(items, doubt.signal);
      if (this.#closings < this.#nodes.closings) doubt.abort();
      if ((await first).status !== 404) return;
      // The check may still be on its way.
      await sleep(TRY_MAX_MS, doubt.signal);
      await this.#send(items, doubt.signal);
    } catch {
      // If there is a lease, it expires by itself.
    } finally {
      this.#nodes.doubts.delete(doubt);
    }
  }
}

/** @param {Answer} answer */
function expectDone(answer) {
  if (answer.status !== 200) throw refusal(answer);
}

/**
 * @param {Limit[]} limits
 * @returns {Item[]}
 */
function itemsOf(limits) {
  /** @type {Item[]} */
  const items = [];
  for (const { policy, key, cost = 1 } of limits.filter(({ reserve }) => reserve !== false)) {
    const known = items.find((item) => item.policy === policy && item.key === key);
    if (known) known.cost += cost;
    else items.push({ policy, key, cost });
  }
  return items;
}

/**
 * @template T
 * @param {Nodes} nodes
 * @param {Limit[]} limits
 * @param {(reservation: Reservation) => T | Promise<T>} work
 * @param {number} leaseMs
 * @returns {Promise<T>}
 */
export async function reserve(nodes, limits, work, leaseMs) {
  if (typeof work !== "function") throw new TypeError("the second argument must be the function that does the work");
  checkLength(leaseMs);
  const cost = new RealCost();
  for (const { policy } of itemsOf(limits)) cost.policies.add(policy);
  if (cost.policies.size === 0) throw new RangeError("name at least one limit to reserve");
  const lease = new Lease(nodes, limits.map((limit) => ({ ...limit })), leaseMs);
  const answer = await lease.take((call) => nodes.askCheck(call));
  const decision = decisionOf(answer);
  if (decision === undefined) throw refusal(answer);
  if (!decision.allowed) throw new RateLimited({ ...answer.json, status: answer.status }, decision);
  try {
    return await work({ decision, cost });
  } finally {
    await lease.settle((estimate) => cost.settle(estimate), nodes.deadlineMs);
  }
}
