// A request that has passed a limit, until its response ends. This file knows no framework.
//
// An adapter calls `end` before the last bytes leave. A client that has the whole response may send its next request at
// once, and must find its slot free.

import { clearTimeout, performance, setTimeout } from "#clock";
import { shared } from "../copies.js";
import { RealCost } from "../leases.js";
import { originOf } from "./origins.js";

/** @import { Cost } from "../../index.js" */
/** @import { KnownPolicies } from "../checks/policies.js" */
/** @import { Lease } from "../leases.js" */
/** @import { Item } from "../limits.js" */
/** @import { Refund } from "../refunds.js" */

/**
 * The options of `rateLimit` that decide how its lease is settled.
 * @typedef {{ slots: string[], reserves: string[], counts?: number[], resets?: number[], timeoutMs: number }} LeaseOptions
 */

/** After a hang-up, a reservation waits this long for its handler, which may still set the cost. */
const HANDLER_WAIT_MAX_MS = 60_000;
/** If the response has begun, it only waits until the handler has paused this long. A stream that is piped never ends. */
const HANDLER_PAUSE_MAX_MS = 3_000;

/** @type {WeakMap<object, RealCost>} */
const costs = shared("costs", new WeakMap());
/** @type {WeakSet<object>} */
const waived = shared("waived", new WeakSet());

/** @type {WeakMap<object, (() => Promise<void>)[]>} The refunds of the quotas that a request has passed. */
const refunds = shared("refunds", new WeakMap());

/** @type {WeakMap<object, number>} The status of a handler whose response has been replaced, because it is not stored yet. */
const statuses = shared("statuses", new WeakMap());

/** @type {(request: object, status: number) => void} Lets limits further outside charge this status. The retry is a replay, which is free. */
export const noteStatus = (request, status) => void statuses.set(originOf(request), status);

/** @type {(status: number | undefined) => boolean} Whether the caller is unknown or refused, or the handler has failed. That costs no quota. */
export const isFailure = (status = 0) => status === 401 || status === 429 || status >= 500;

/** @type {(request: object) => Cost} */
export function costOf(request) {
  const cost = costs.get(originOf(request));
  if (cost === undefined) throw new Error("onceward: this request has passed no rateLimit with the option reserve");
  return cost;
}

/**
 * Notes that the request never reaches its handler, so that its estimates come back, and refunds its quotas. It never fails.
 * @param {object} request
 * @returns {Promise<void>}
 */
export async function waive(request) {
  const origin = originOf(request);
  waived.add(origin);
  await Promise.all(refunds.get(origin)?.splice(0).map((refund) => refund()) ?? []);
}

/**
 * Returns the length of the response's body, or `Infinity` if it is unknown.
 * @param {string | undefined} method
 * @param {number} status
 * @param {unknown} contentLength
 * @returns {number}
 */
export function lengthOf(method, status, contentLength) {
  if (method === "HEAD" || status < 200 || status === 204 || status === 304) return 0;
  return /^\d+$/.test(String(contentLength)) ? Number(contentLength) : Infinity;
}

/** @type {(status: number) => number} The status that counts for a response that fails before the first byte of its body. */
export const asFailure = (status) => (status < 300 ? 500 : status);

export class Admission {
  /** @type {Record<string, string>} The headers for the handler's response. */
  headers = {};
  /** @type {Lease | undefined} It is missing if there is nothing to settle. */
  lease;
  /** @type {(() => Promise<unknown>) | undefined} It clears the key. */
  reset;
  /** @type {(() => void) | undefined} It gives back what the fallback has taken. Only a request in an outage has it. */
  giveBack;
  /** @type {(() => Promise<void>) | undefined} */
  #refund;
  #request;
  #options;
  #policies;
  /** @type {{ status: number | undefined, until: number, timer?: ReturnType<typeof setTimeout> } | undefined} */
  #hangUp;
  #hasEnded = false;

  /**
   * @param {object} request
   * @param {LeaseOptions} options
   * @param {KnownPolicies} policies
   */
  constructor(request, options, policies) {
    this.#request = originOf(request);
    this.#options = options;
    this.#policies = policies;
    for (const policy of options.reserves) {
      const cost = costs.get(this.#request) ?? new RealCost();
      costs.set(this.#request, cost);
      cost.policies.add(policy);
    }
  }

  /** Whether anything waits for the end of the response. */
  get isOpen() {
    return this.lease !== undefined || this.reset !== undefined;
  }

  /** Whether a waiver or a failure would refund a quota. */
  get isRefundable() {
    return this.#refund !== undefined;
  }

  /** @param {Refund} refund It runs once if the request is waived or fails. */
  onWaiver(refund) {
    /** @type {Promise<void> | undefined} */
    let sent;
    this.#refund = () => (sent ??= refund(this.#options.timeoutMs));
    refunds.set(this.#request, [...(refunds.get(this.#request) ?? []), this.#refund]);
  }

  /**
   * Notes that the client has left. The slots are freed at once, but the estimates wait for `end`, or for a timeout.
   * @param {number | undefined} status It is missing if the response has not begun. A later status doesn't count.
   */
  leave(status) {
    if (this.#hangUp || this.#hasEnded) return;
    const { slots, reserves, timeoutMs } = this.#options;
    this.#hangUp = { status, until: performance.now() + HANDLER_WAIT_MAX_MS };
    if (reserves.length === 0 || waived.has(this.#request)) return void this.end(status);
    void this.lease?.settle(() => 0, timeoutMs, slots);
    this.noteProgress();
  }

  /** Notes that the handler is still at work. */
  noteProgress() {
    const hangUp = this.#hangUp;
    if (hangUp === undefined || this.#hasEnded) return;
    clearTimeout(hangUp.timer);
    const waitMs = Math.min(hangUp.until - performance.now(), hangUp.status === undefined ? Infinity : HANDLER_PAUSE_MAX_MS);
    hangUp.timer = setTimeout(() => this.end(hangUp.status), Math.max(waitMs, 0));
  }

  /** Ends the admission of a client that has left as soon as every cost is set. It is for handlers whose end can't be seen. */
  endOnceCostIsSet() {
    const cost = costs.get(this.#request);
    const look = () => {
      if (this.#options.reserves.every((policy) => cost?.of(policy) !== undefined)) void this.end(undefined);
    };
    cost?.listeners.add(look);
    look();
  }

  /**
   * Settles the lease, refunds the quotas of a failure, or resets the key. Only the first call has an effect.
   * @param {number | undefined} sent The status of the response.
   * @returns {Promise<void>}
   */
  async end(sent) {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    clearTimeout(this.#hangUp?.timer);
    const status = this.#hangUp ? this.#hangUp.status : sent && (statuses.get(this.#request) ?? sent);
    if (status !== undefined && this.#options.counts?.includes(status) === false) this.giveBack?.();
    // This always yields, so a handler may set the cost right after it has ended the response.
    await (status !== undefined && this.#options.resets?.includes(status) && this.reset?.());
    await Promise.all([this.lease?.settle((estimate) => this.#costOf(estimate, status), this.#options.timeoutMs), isFailure(status) && this.#refund?.()]);
  }

  /**
   * @param {Item} estimate
   * @param {number | undefined} status Without one, the request counts. Otherwise a client could guess for free by hanging up.
   * @returns {number}
   */
  #costOf({ policy, cost: estimate }, status) {
    const { slots, reserves, counts } = this.#options;
    const isWaived = waived.has(this.#request);
    if (slots.includes(policy) || (status !== undefined && counts?.includes(status) === false)) return 0;
    if (!reserves.includes(policy)) return isWaived && this.#policies.mayBeQuota(policy) ? 0 : estimate;
    const cost = costs.get(this.#request)?.settle(policy);
    if (isWaived) return 0;
    const isServed = status === undefined || status === 101 || (status >= 200 && status < 300);
    return cost ?? (isServed || counts ? estimate : 0);
  }
}
