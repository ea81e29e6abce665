// Checks limits before a request reaches its handler. This file knows no framework.

import { NodeResponse } from "../response.js";
import { digest, utf8 } from "../bytes.js";
import { Refusals } from "../checks/refusals.js";
import { UnknownAddress } from "../errors.js";
import { COST_MAX, Lease, LEASE_DEFAULT_MS } from "../leases.js";
import { checkCall, decisionOf, limitHeaders, withRetryId } from "../limits.js";
import { rareLog } from "../log.js";
import { Call, refusal } from "../nodes.js";
import { connectionOf } from "../proxies/connections.js";
import { clientKey } from "../proxies/proxies.js";
import { isRate } from "../rates.js";
import { refundOf } from "../refunds.js";
import { Admission, waive } from "./admission.js";
import { attemptOf } from "./attempt.js";
import { limitOptions } from "./limit-options.js";
import { nameOf, nodesOf } from "./options.js";
import { claimRates } from "./rate-claims.js";
import { tooMany, unavailable } from "./replies.js";

/** @import { Decision, Limit, LimitOptions, Onceward } from "../../index.js" */
/** @import { Undecided } from "../batches/queue.js" */
/** @import { Connection } from "../proxies/connections.js" */
/** @import { Reply } from "./replies.js" */

/** The longest key of a bucket. A longer one is replaced by its hash. */
const KEY_BYTES_MAX = 512;
/** A key that needs no encoding to be sure of its length. */
const PLAIN_KEY = new RegExp(`^[ -~]{0,${KEY_BYTES_MAX}}$`);
/** A check waits for a connection this many times as long as for a node. Then its request gets 503. */
const QUEUE_TIMEOUTS = 30;
/** How long a lease is renewed. After that, the slot of a response that never ends is free again. */
const RENEW_MAX_MS = 3_600_000;
const NOT_RESET = "resets has cleared nothing, because key has returned nothing: put the limit behind the body parser or whatever key needs, or leave such requests out with when";

/** @template {object} R The framework's request. */
export class Limiter {
  #nodes;
  #options;
  #sendOptions;
  #onUse;
  #refusals = new Refusals();
  #logs = { open: rareLog("warn"), counted: rareLog("warn"), closed: rareLog("warn"), overload: rareLog("warn"), mistake: rareLog("error"), noKey: rareLog("warn"), hook: rareLog("error") };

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
   * @returns {Promise<Admission | Reply>}
   */
  async admit(request) {
    this.#onUse();
    const nodes = this.#nodes;
    const { closeCount } = nodes;
    const admission = new Admission(request, this.#options, nodes.policies);
    const connection = connectionOf(request);
    let limits;
    try {
      limits = await this.#limits(request, admission, connection);
    } catch (error) {
      if (!(error instanceof UnknownAddress)) throw error;
      // A closed socket has no address either, even that of a trusted proxy.
      if (!connection.hasLeft) this.#logs.mistake(error.message);
      attemptOf(request)?.release();
      await waive(request);
      return unavailable(error.message);
    }
    if (limits.length === 0) return admission;
    const lease = limits.some(({ reserve }) => reserve) ? new Lease(nodes, limits, this.#options.leaseMs ?? LEASE_DEFAULT_MS) : undefined;
    const call = lease?.call ?? checkCall(limits);
    const outcome = await (lease ? nodes.check(call, this.#sendOptions) : this.#check(call));
    lease?.begin(outcome, RENEW_MAX_MS);
    admission.lease = lease;
    const refund = refundOf(nodes, limits, { call, outcome, closeCount });
    if (refund) admission.onWaiver(refund);
    if (call.namesPolicy && outcome instanceof NodeResponse) nodes.policies.fallback.learn(limits, outcome);
    if (outcome instanceof NodeResponse && outcome.status === 200 && outcome.json.results?.every(isAllowed)) {
      admission.headers = limitHeaders(outcome);
      const unchecked = nodes.onFailOpen ? limits.filter((_, at) => outcome.json.results[at]?.degraded === "allowed") : [];
      if (unchecked.length > 0) void this.#callHook(unchecked);
      return admission;
    }
    const verdict = !(outcome instanceof NodeResponse) && outcome.isOutage && this.#decideInOutage(limits, admission, outcome.reason);
    if (verdict === true) return admission;
    void lease?.settle(() => 0, 0);
    attemptOf(request)?.release();
    await waive(request);
    if (verdict) return await tooMany(verdict, await this.#options.refusal?.(request, verdict));
    return outcome instanceof NodeResponse ? await this.#refuse(request, outcome) : this.#unavailable(outcome);
  }

  /**
   * Decides about a request while all nodes are down, and reports the decision.
   * @param {Limit[]} limits
   * @param {Admission} admission
   * @param {string} reason
   * @returns {boolean | Decision} Whether it passes, or the fallback's refusal.
   */
  #decideInOutage(limits, admission, reason) {
    const [{ failOpen }, { policies }] = [this.#options, this.#nodes];
    const closed = failOpen === undefined ? limits.map((limit) => this.#whyClosed(limit)).find(Boolean) : undefined;
    if (closed || failOpen === false) {
      this.#logs.closed(`no node answers, so requests get 503${closed ? `, because ${closed}` : ""}: ${reason}`);
      return false;
    }
    const local = failOpen ? [] : limits.filter(({ policy }) => policies.onUnavailable(policy) === "local");
    const { results, giveBack } = policies.fallback.take(local);
    const counted = local.filter((_, at) => results[at]).map(({ policy }) => policy);
    const effect = counted.length > 0 ? `only as far as this process's own count of ${counted.join(", ")} allows` : "their limit unchecked";
    this.#logs[counted.length > 0 ? "counted" : "open"](`no node answers, so requests pass ${effect}: ${reason}`);
    const decision = decisionOf({ json: { results: results.filter(Boolean) }, fields: {} });
    if (decision?.allowed === false) return { ...decision, headers: decision.retryAfterMs ? { "retry-after": String(Math.ceil(decision.retryAfterMs / 1_000)) } : {} };
    admission.giveBack = giveBack;
    void this.#callHook(limits);
    return true;
  }

  /**
   * @param {Limit} limit
   * @returns {string | undefined} Why this limit can't pass in an outage.
   */
  #whyClosed({ policy, cost = 1 }) {
    const [{ slots, reserves }, choice] = [this.#options, this.#nodes.policies.onUnavailable(policy)];
    if (choice === "deny") return `the policy ${policy} has on_unavailable: deny`;
    if (choice === undefined && (slots.includes(policy) || reserves.includes(policy))) return `the policy ${policy} is in slots or reserve, and has had no result yet`;
    return Number.isInteger(cost) && cost > 0 ? undefined : `the cost ${cost} is no whole number of at least 1`;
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
   * @param {Connection} connection
   * @returns {Promise<Limit[]>}
   */
  async #limits(request, admission, connection) {
    const { when, cost: costOf, plan: planOf, key: keyOf, scope, policies, slots, reserve, reserves, counts } = this.#options;
    if (when && !(await when(request))) return [];
    const cost = typeof costOf === "function" ? await costOf(request) : costOf;
    /** @type {Limit[]} */
    const limits = [];
    /** @type {(policy: string, cost: number, reserve: boolean) => void} A node takes a cost above the maximum for a mistake, but it only never fits. */
    const add = (policy, cost, reserve) => void limits.push({ policy, key: "", cost: cost > COST_MAX ? COST_MAX : cost, plan: undefined, reserve });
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
    const { proxies } = this.#nodes;
    // If nothing can tell the address, the limit has the option `key`, and the requests without one share a bucket.
    const own = chosen ?? (connection.reportsAddress || proxies !== undefined ? clientKey(connection, proxies) : "unknown");
    const scoped = scope ? `${scope}:${own}` : own;
    const key = PLAIN_KEY.test(scoped) ? scoped : await bucketOf(scoped);
    // Anybody could clear the count of an address by logging in to an account of their own.
    if (this.#options.resets) {
      admission.reset = async () => (chosen === undefined ? this.#logs.noKey(NOT_RESET) : await Promise.all(policies.map((policy) => this.#reset(policy, key, admission))));
    }
    const plan = nameOf(typeof planOf === "function" ? await planOf(request) : planOf, "plan");
    for (const limit of limits) {
      limit.key = key;
      if (plan !== undefined && !isRate(limit.policy)) limit.plan = plan;
      // A node can't tell an address behind a scope from a customer.
      if (scope && chosen === undefined && !isRate(limit.policy)) Object.assign(limit, { anonymous: true });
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
   * @param {Admission} admission
   */
  async #reset(policy, key, admission) {
    this.#nodes.policies.fallback.reset(policy, key);
    if (admission.giveBack) return;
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
