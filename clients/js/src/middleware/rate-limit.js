// Checks limits before a request reaches its handler. This file knows no framework.

import { NodeResponse } from "../response.js";
import { digest, utf8 } from "../bytes.js";
import { Refusals } from "../checks/refusals.js";
import { Lease, LEASE_DEFAULT_MS } from "../leases.js";
import { checkCall, decisionOf, limitHeaders, withRetryId } from "../limits.js";
import { rareLog } from "../log.js";
import { Call, refusal } from "../nodes.js";
import { isRate } from "../rates.js";
import { refundOf } from "../refunds.js";
import { addressKey, isUntrustedProxy } from "./addresses.js";
import { Admission, waive } from "./admission.js";
import { attemptOf } from "./attempt.js";
import { limitOptions } from "./limit-options.js";
import { nameOf, nodesOf } from "./options.js";
import { claimRates } from "./rate-claims.js";
import { tooMany, unavailable } from "./replies.js";

/** @import { IncomingMessage } from "node:http" */
/** @import { Limit, LimitOptions, Onceward } from "../../index.js" */
/** @import { Undecided } from "../batches/queue.js" */
/** @import { Reply } from "./replies.js" */

/** @typedef {Pick<IncomingMessage, "headers" | "socket">} Incoming */

/** The longest key of a bucket. A longer one is replaced by its hash. */
const KEY_BYTES_MAX = 512;
/** A key that needs no encoding to be sure of its length. */
const PLAIN_KEY = new RegExp(`^[ -~]{0,${KEY_BYTES_MAX}}$`);
/** A check waits for a connection this many times as long as for a node. Then its request gets 503. */
const QUEUE_TIMEOUTS = 30;
/** How long a lease is renewed. After that, the slot of a response that never ends is free again. */
const RENEW_MAX_MS = 3_600_000;
const NOT_RESET = "resets has cleared nothing, because key has returned nothing: put the limit behind the body parser or whatever key needs, or leave such requests out with when";
const UNTRUSTED_PROXY = "a proxy has forwarded this request, and all of its clients would share one limit: configure the framework's trusted proxies, or let the option key return the client's address";

/** @template {object} R The framework's request. */
export class Limiter {
  #nodes;
  #options;
  #sendOptions;
  #onUse;
  #refusals = new Refusals();
  #logs = { open: rareLog("warn"), closed: rareLog("warn"), overload: rareLog("warn"), mistake: rareLog("error"), noKey: rareLog("warn"), hook: rareLog("error") };

  /**
   * @param {Onceward} onceward
   * @param {string | string[]} limit
   * @param {LimitOptions<R> | undefined} options
   * @param {Function} maker The adapter's function that the application has called.
   */
  constructor(onceward, limit, options, maker) {
    this.#nodes = nodesOf(onceward);
    this.#options = limitOptions(limit, options);
    this.#onUse = claimRates(this.#nodes, this.#options, maker);
    const { timeoutMs } = this.#options;
    this.#sendOptions = { timeoutMs, queueMs: QUEUE_TIMEOUTS * timeoutMs, triesAllNodes: true };
  }

  /**
   * An admission must be ended. A refusal frees the request's idempotency key.
   * @param {R} request
   * @param {string} [address] The client's address, as the framework reports it.
   * @param {Incoming} [incoming] Only a server of Node.js has it.
   * @returns {Promise<Admission | Reply>}
   */
  async admit(request, address, incoming) {
    this.#onUse();
    const nodes = this.#nodes;
    const { closeCount } = nodes;
    const admission = new Admission(request, this.#options, nodes.policies);
    const limits = await this.#limits(request, admission, address, incoming);
    if (!Array.isArray(limits)) {
      attemptOf(request)?.release();
      await waive(request);
      return limits;
    }
    if (limits.length === 0) return admission;
    const lease = limits.some(({ reserve }) => reserve) ? new Lease(nodes, limits, this.#options.leaseMs ?? LEASE_DEFAULT_MS) : undefined;
    const call = lease?.call ?? checkCall(limits);
    const outcome = await (lease ? nodes.check(call, this.#sendOptions) : this.#check(call));
    lease?.begin(outcome, RENEW_MAX_MS);
    admission.lease = lease;
    const refund = refundOf(nodes, limits, { call, outcome, closeCount });
    if (refund) admission.onWaiver(refund);
    if (outcome instanceof NodeResponse && outcome.status === 200 && outcome.json.results?.every(isAllowed)) {
      admission.headers = limitHeaders(outcome);
      const unchecked = nodes.onFailOpen ? limits.filter((_, at) => outcome.json.results[at]?.degraded === "allowed") : [];
      if (unchecked.length > 0) void this.#callHook(unchecked);
      return admission;
    }
    admission.reset = undefined;
    if (!(outcome instanceof NodeResponse) && outcome.isOutage && this.#failsOpen(limits, outcome.reason)) return admission;
    void lease?.settle(() => 0, 0);
    attemptOf(request)?.release();
    await waive(request);
    return outcome instanceof NodeResponse ? await this.#refuse(request, outcome) : this.#unavailable(outcome);
  }

  /**
   * Decides about a request while all nodes are down, and reports the decision.
   * @param {Limit[]} limits
   * @param {string} reason
   * @returns {boolean}
   */
  #failsOpen(limits, reason) {
    const { failOpen } = this.#options;
    const closed = failOpen === undefined ? limits.find(({ policy }) => this.#nodes.policies.failsClosed(policy)) : undefined;
    const passes = failOpen ?? closed === undefined;
    const effect = passes ? "pass their limit unchecked" : closed ? `get 503, because the policy ${closed.policy} has on_unavailable: deny` : "get 503";
    this.#logs[passes ? "open" : "closed"](`no node answers, so requests ${effect}: ${reason}`);
    if (passes) void this.#callHook(limits);
    return passes;
  }

  /** @param {Limit[]} limits */
  async #callHook(limits) {
    const { onFailOpen } = this.#nodes;
    try {
      await onFailOpen?.(limits.map(({ policy }) => policy));
    } catch (error) {
      this.#logs.hook(`onFailOpen has thrown: ${error}`);
    }
  }

  /**
   * @param {R} request
   * @param {Admission} admission
   * @param {string} [address]
   * @param {Incoming} [incoming]
   * @returns {Promise<Limit[] | Reply>}
   */
  async #limits(request, admission, address, incoming) {
    const { when, cost: costOf, plan: planOf, key: keyOf, scope, policies, slots, reserve, reserves, counts } = this.#options;
    if (when && !(await when(request))) return [];
    const cost = typeof costOf === "function" ? await costOf(request) : costOf;
    /** @type {Limit[]} */
    const limits = [];
    /** @type {(policy: string, cost: number, reserve: boolean) => void} */
    const add = (policy, cost, reserve) => void limits.push({ policy, key: "", cost, plan: undefined, reserve });
    if (cost !== 0) for (const policy of policies) add(policy, cost, counts !== undefined);
    for (const policy of slots) add(policy, 1, true);
    for (const policy of reserves) {
      const option = reserve[policy];
      const estimate = typeof option === "function" ? await option(request) : option;
      if (typeof estimate !== "number") throw new TypeError(`the estimate for ${policy} must be a number, not ${estimate}`);
      // Without a reservation, the real cost could not be settled.
      add(policy, estimate === 0 ? 1 : estimate, true);
    }
    if (limits.length === 0) return limits;
    const chosen = nameOf(await keyOf?.(request), "key");
    const own = chosen ?? addressKey(address);
    if (chosen === undefined && isUntrustedProxy(own, incoming?.headers)) {
      // A closed socket has no address either, even that of a trusted proxy.
      if (!incoming?.socket?.destroyed) this.#logs.mistake(UNTRUSTED_PROXY);
      return unavailable(UNTRUSTED_PROXY);
    }
    const scoped = scope ? `${scope}:${own}` : own;
    const key = PLAIN_KEY.test(scoped) ? scoped : await bucketOf(scoped);
    // Anybody could clear the count of an address by logging in to an account of their own.
    if (this.#options.resets) {
      admission.reset = async () => (chosen === undefined ? this.#logs.noKey(NOT_RESET) : await Promise.all(policies.map((policy) => this.#reset(policy, key))));
    }
    const plan = nameOf(typeof planOf === "function" ? await planOf(request) : planOf, "plan");
    for (const limit of limits) {
      limit.key = key;
      if (plan !== undefined && !isRate(limit.policy)) limit.plan = plan;
    }
    return limits;
  }

  /**
   * @param {Call} call It has no id yet, so equal checks have equal bodies.
   * @returns {Promise<NodeResponse | Undecided>}
   */
  async #check(call) {
    const { body } = call;
    const now = performance.now();
    const known = this.#refusals.recall(body, now);
    if (known) return known;
    const outcome = await this.#nodes.check(withRetryId(call), this.#sendOptions);
    this.#refusals.note(body, now, outcome instanceof NodeResponse ? outcome : undefined);
    return outcome;
  }

  /**
   * If this fails, the key only keeps its count.
   * @param {string} policy
   * @param {string} key
   */
  async #reset(policy, key) {
    try {
      const response = await this.#nodes.request(new Call("POST", "/v1/limits/reset", { [isRate(policy) ? "rate" : "policy"]: policy, key }), this.#options.timeoutMs);
      if (!response.ok) throw refusal(response);
    } catch (error) {
      console.warn(`onceward: a limit was not reset: ${error}`);
    }
  }

  /**
   * @param {R} request
   * @param {NodeResponse} response
   * @returns {Promise<Reply>}
   */
  async #refuse(request, response) {
    const decision = decisionOf(response);
    if (decision?.allowed === false) return await tooMany(decision, await this.#options.refusal?.(request, decision));
    // A limit that can never be checked must not let everything pass.
    this.#logs.mistake(`a limit can't be checked: ${refusal(response).message}`);
    return unavailable("this API has a limit that can't be checked; its owner finds the reason in the log");
  }

  /**
   * @param {Undecided} undecided
   * @returns {Reply}
   */
  #unavailable({ isOutage, reason, response }) {
    if (response?.json.results) return unavailable("a policy denies while its shard is unavailable");
    if (!isOutage) this.#logs.overload(`no node decides about a limit, and that is no outage, so requests get 503: ${reason}`);
    return unavailable("the limit can't be checked now");
  }
}

/** @type {(result: { allowed: boolean }) => boolean} */
const isAllowed = ({ allowed }) => allowed;

/**
 * @param {string} key
 * @returns {Promise<string>}
 */
async function bucketOf(key) {
  const bytes = utf8(key);
  // A node would refuse a lone surrogate.
  return bytes.length > KEY_BYTES_MAX ? await digest([bytes]) : key.toWellFormed();
}
