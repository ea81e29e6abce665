// The lease of one check, from the check to its settlement, for `reserve` and the middleware.

import { NodeResponse } from "./response.js";
import { RateLimited } from "./errors.js";
import { checkCall, decisionOf, itemsOf, leaseCall, newCheckId } from "./limits.js";
import { refusal } from "./nodes.js";
import { refundOf } from "./refunds.js";
import { expectDone, sendPendingRefund, sendSettlements } from "./settlements.js";

/** @import { Cost, Limit, Reservation } from "../index.js" */
/** @import { Undecided } from "./batches/queue.js" */
/** @import { Item } from "./limits.js" */
/** @import { Nodes } from "./nodes.js" */

export const COST_MAX = 1e12;
export const LEASE_DEFAULT_MS = 30_000;

/** @implements {Cost} */
export class RealCost {
  /** @type {Set<string>} The reserved policies. */
  policies = new Set();
  /** @type {Map<string | undefined, number>} */
  #amounts = new Map();
  #isSettled = false;
  /** @type {Set<() => void>} They are called after each `set`. */
  listeners = new Set();

  /** @type {Cost["set"]} */
  set(cost, policy) {
    if (!(Number.isInteger(cost) && cost >= 0 && cost <= COST_MAX)) throw new RangeError(`a cost must be a whole number from 0 to ${COST_MAX}, not ${cost}`);
    if (policy !== undefined && !this.policies.has(policy)) throw new RangeError(`nothing is reserved under the policy ${JSON.stringify(policy)}`);
    if (this.#isSettled) console.warn(`onceward: a cost of ${cost} comes too late: its reservation is settled`);
    this.#amounts.set(policy, cost);
    for (const listener of this.listeners) listener();
  }

  get isAnySet() {
    return this.#amounts.size > 0;
  }

  /** @type {(policy: string) => number | undefined} The cost that is set. */
  of(policy) {
    return this.#amounts.get(policy) ?? this.#amounts.get(undefined);
  }

  /** @type {(policy: string) => number | undefined} Like `of`. A cost that is set afterwards is logged. */
  settle(policy) {
    this.#isSettled = true;
    return this.of(policy);
  }
}

/** @param {number} leaseMs */
export function checkLength(leaseMs) {
  if (!(Number.isInteger(leaseMs) && leaseMs >= 100 && leaseMs <= 86_400_000)) throw new RangeError("leaseMs must be a whole number from 100 to 86400000");
}

export class Lease {
  #nodes;
  #closeCount;
  #limits;
  #leaseMs;
  #requestId = newCheckId();
  /** @type {Item[]} */
  #held = [];
  /** @type {Item[]} No shard has confirmed these, but one may have reserved them and responded too late. */
  #unconfirmed = [];
  /** @type {ReturnType<typeof setInterval> | undefined} */
  #renewal;

  /**
   * @param {Nodes} nodes
   * @param {Limit[]} limits Each says whether it is reserved.
   * @param {number} leaseMs
   */
  constructor(nodes, limits, leaseMs) {
    this.#nodes = nodes;
    this.#closeCount = nodes.closeCount;
    this.#limits = limits;
    this.#leaseMs = leaseMs;
    /** The check that takes the lease. */
    this.call = checkCall(limits, this.#requestId, leaseMs);
    this.call.checkId = this.#requestId;
  }

  /**
   * Notes what the check has taken, or may have. An admission is renewed. Whatever the outcome, `settle` must follow.
   * @param {NodeResponse | Undecided | undefined} outcome
   * @param {number} [renewForMs]
   */
  begin(outcome, renewForMs = Infinity) {
    const response = outcome instanceof NodeResponse ? outcome : undefined;
    const degraded = ((response && decisionOf(response)?.results) ?? []).map((result) => result.degraded !== null);
    /** @type {(isChosen: (at: number) => boolean) => Item[]} */
    const reserved = (isChosen) => itemsOf(this.#limits.filter(({ reserve }, at) => reserve && isChosen(at)));
    if (response?.status === 200) {
      this.#held = reserved((at) => degraded[at] === false);
      this.#unconfirmed = reserved((at) => degraded[at]);
      if (this.#held.length > 0) this.#renew(performance.now() + renewForMs);
    } else if (this.call.mayHaveApplied || degraded.includes(true)) {
      this.#unconfirmed = reserved(() => true);
    }
  }

  /**
   * Waits up to `deadlineMs` for the settlement, and never fails. Each item is settled once.
   * @param {(estimate: Item) => number} costOf
   * @param {number} deadlineMs
   * @param {string[]} [policies] With it, the other policies stay reserved.
   * @returns {Promise<void>}
   */
  async settle(costOf, deadlineMs, policies) {
    /** @type {(item: Item) => boolean} */
    const stays = ({ policy }) => policies?.includes(policy) === false;
    const [held, unconfirmed] = [this.#held, this.#unconfirmed].map((items) => items.filter((item) => !stays(item)).map((item) => ({ ...item, cost: costOf(item) })));
    [this.#held, this.#unconfirmed] = [this.#held.filter(stays), this.#unconfirmed.filter(stays)];
    if (this.#held.length === 0) clearInterval(this.#renewal);
    /** @type {(items: Item[]) => import("./settlements.js").Ending} */
    const endingOf = (items) => ({ call: leaseCall(items, this.#requestId), kind: "settlement", items });
    if (unconfirmed.length > 0) sendPendingRefund(this.#nodes, endingOf(unconfirmed), this.#closeCount);
    if (held.length > 0) await sendSettlements(this.#nodes, [endingOf(held)], deadlineMs);
  }

  /**
   * Renews the lease three times in its length. It goes on after a refusal, because each item is renewed by itself.
   * @param {number} end
   */
  #renew(end) {
    this.#renewal = setInterval(async () => {
      if (performance.now() > end) return clearInterval(this.#renewal);
      const held = this.#held;
      try {
        expectDone(await this.#nodes.request(leaseCall(held, this.#requestId, this.#leaseMs)));
      } catch (error) {
        // A renewal may be overtaken by the settlement.
        if (this.#held === held) console.warn(`onceward: the lease of a limit was not renewed: ${error}`);
      }
    }, this.#leaseMs / 3);
    this.#renewal.unref?.();
  }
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
  const copies = limits.map((limit) => ({ ...limit, reserve: limit.reserve ?? true }));
  const cost = new RealCost();
  for (const { policy, reserve } of copies) if (reserve) cost.policies.add(policy);
  if (cost.policies.size === 0) throw new RangeError("name at least one limit to reserve");
  const [lease, { closeCount }] = [new Lease(nodes, copies, leaseMs), nodes];
  /** @type {NodeResponse | undefined} */
  let response;
  try {
    response = await nodes.requestCheck(lease.call);
  } finally {
    lease.begin(response);
    if (response?.status !== 200) {
      void lease.settle(() => 0, 0);
      void refundOf(nodes, copies, { call: lease.call, outcome: response, closeCount })?.(0);
    }
  }
  const decision = decisionOf(response);
  if (decision === undefined) throw refusal(response);
  if (!decision.allowed) throw new RateLimited({ ...response.json, status: response.status }, decision);
  let hasFailed = false;
  try {
    return await work({ decision, cost });
  } catch (error) {
    hasFailed = true;
    throw error;
  } finally {
    const refund = hasFailed && !cost.isAnySet ? refundOf(nodes, copies, { call: lease.call, outcome: response, closeCount }) : undefined;
    await Promise.all([lease.settle((estimate) => cost.settle(estimate.policy) ?? (hasFailed ? 0 : estimate.cost), nodes.deadlineMs), refund?.(nodes.deadlineMs)]);
  }
}
