// Checks limits before a request reaches its handler. This file knows no framework.

import { digest, utf8 } from "../bytes.js";
import { Lease, LEASE_DEFAULT_MS } from "../leases.js";
import { checkCall, decisionOf, isRate } from "../limits.js";
import { refusal } from "../nodes.js";
import { Admission, waive } from "./admission.js";
import { attemptOf } from "./attempt.js";
import { limitOptions } from "./limit-options.js";
import { nameOf, nodesOf } from "./options.js";
import { problem, Reply, unavailable } from "./replies.js";

/** @import { Decision, Limit, LimitOptions, Onceward } from "../../index.js" */
/** @import { Answer, Call } from "../nodes.js" */
/** @import { HeaderList } from "./replies.js" */

/** The longest key of a bucket. A longer one is replaced by its hash. */
const KEY_BYTES_MAX = 512;
/** While no node answers, one request asks again after this time, and the others don't wait for the nodes. */
const PROBE_AFTER_MS = 1_000;
/** How long a lease is renewed. After that, the slot of a response that never ends is free again. */
const RENEW_MAX_MS = 3_600_000;

/** @template {object} R The framework's request. */
export class Limiter {
  #nodes;
  #options;
  /** @type {number | undefined} */
  #probeAt;

  /**
   * @param {Onceward} onceward
   * @param {string | string[]} limit
   * @param {LimitOptions<R>} [options]
   */
  constructor(onceward, limit, options) {
    this.#nodes = nodesOf(onceward);
    this.#options = limitOptions(limit, options);
  }

  /**
   * An admission must be ended. A refusal frees the request's idempotency key.
   * @param {R} request
   * @param {string} [address] The client's address, as the framework reports it.
   * @returns {Promise<Admission | Reply>}
   */
  async admit(request, address) {
    const admission = new Admission(request, this.#options);
    const verdict = await this.#decide(admission, await this.#limits(request, address));
    if (verdict instanceof Reply) {
      waive(request);
      attemptOf(request)?.release();
      return verdict;
    }
    admission.headers = verdict;
    return admission;
  }

  /**
   * @param {R} request
   * @param {string} [address]
   * @returns {Promise<Limit[]>}
   */
  async #limits(request, address) {
    const { when, policies, slots, reserve, counts } = this.#options;
    /** @type {(option: any) => any} */
    const valueOf = (option) => (typeof option === "function" ? option(request) : option);
    if (!(await when(request))) return [];
    const cost = await valueOf(this.#options.cost);
    /** @type {Omit<Limit, "key">[]} */
    const limits = cost === 0 ? [] : policies.map((policy) => ({ policy, cost, reserve: counts !== undefined }));
    limits.push(...slots.map((policy) => ({ policy, reserve: true })));
    for (const [policy, option] of Object.entries(reserve)) {
      const estimate = await valueOf(option);
      if (typeof estimate !== "number") throw new TypeError(`the estimate for ${policy} must be a number, not ${estimate}`);
      // Without a reservation, the real cost could not be settled.
      limits.push({ policy, cost: estimate === 0 ? 1 : estimate, reserve: true });
    }
    if (limits.length === 0) return [];
    const [key, plan] = [await this.#bucket(request, address), nameOf(await valueOf(this.#options.plan), "plan")];
    return limits.map((limit) => ({ ...limit, key, plan: isRate(limit.policy) ? undefined : plan }));
  }

  /**
   * Returns the headers for the handler's response, or the refusal.
   * @param {Admission} admission
   * @param {Limit[]} limits
   * @returns {Promise<HeaderList | Reply>}
   */
  async #decide(admission, limits) {
    const { failOpen, leaseMs = LEASE_DEFAULT_MS } = this.#options;
    if (limits.length === 0) return [];
    if (limits.some(({ reserve }) => reserve)) admission.lease = new Lease(this.#nodes, limits, leaseMs);
    const answer = await (admission.lease?.take((call) => this.#ask(call), RENEW_MAX_MS) ?? this.#ask(checkCall(limits)));
    if (answer === undefined) return failOpen ? [] : unavailable("the limit can't be checked now");
    const decision = decisionOf(answer);
    if (decision === undefined) {
      // A limit that can never be checked must not let everything pass.
      console.error(`onceward: a limit can't be checked: ${refusal(answer).message}`);
      return unavailable("this API has a limit that can't be checked; its owner finds the reason in the log");
    }
    if (answer.status === 503) return unavailable("a policy denies while its shard is unavailable");
    return decision.allowed ? Object.entries(decision.headers) : tooMany(decision);
  }

  /**
   * @param {R} request
   * @param {string} [address]
   * @returns {Promise<string>}
   */
  async #bucket(request, address) {
    const { key, scope } = this.#options;
    const own = nameOf(await key(request), "key") ?? addressKey(address);
    const bytes = utf8(scope ? `${scope}:${own}` : own);
    // Decoding the bytes again leaves no lone surrogate, which a node would refuse.
    return bytes.length > KEY_BYTES_MAX ? await digest([bytes]) : new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
  }

  /**
   * Asks each node at most once. Returns `undefined` if none of them decides.
   * @param {Call} call
   * @returns {Promise<Answer | undefined>}
   */
  async #ask(call) {
    const { timeoutMs, failOpen } = this.#options;
    const count = this.#nodes.urls.length;
    if (this.#probeAt !== undefined) {
      if (performance.now() < this.#probeAt) return undefined;
      this.#probeAt = performance.now() + timeoutMs * count + PROBE_AFTER_MS;
    }
    const first = this.#nodes.first(call);
    let isSilent = true;
    let denial;
    for (let index = first; index < first + count; index++) {
      const answer = await this.#nodes.tryNode(index, call, timeoutMs).catch(() => undefined);
      if (answer === undefined) continue;
      isSilent = false;
      this.#probeAt = undefined;
      if (answer.status < 500) return answer;
      // A policy that denies without a quorum. Another node may still reach one.
      if (decisionOf(answer)) denial = answer;
    }
    if (isSilent) this.#probeAt = performance.now() + PROBE_AFTER_MS;
    if (!denial) console.warn(`onceward: no node decides about a limit, so requests ${failOpen ? "pass" : "get 503"}`);
    return denial;
  }
}

/**
 * @param {Decision} decision
 * @returns {Reply}
 */
function tooMany({ retryAfterMs, headers }) {
  const advice = retryAfterMs === null ? "asking again does not help" : `ask again in ${retryAfterMs} ms`;
  const reply = problem(429, "rate_limited", `too many requests; ${advice}`, retryAfterMs ?? undefined);
  return new Reply(429, Object.entries({ ...Object.fromEntries(reply.headers), ...headers }), reply.body);
}

/**
 * One customer has all addresses of an IPv6 /64. Clients without an address share one bucket.
 * @param {string} [address]
 * @returns {string}
 */
function addressKey(address) {
  /** @type {(text: string) => string} A URL has one spelling for each IPv6 address. */
  const plain = (text) => new URL(`http://[${text}]`).hostname.slice(1, -1);
  if (!address?.includes(":")) return address || "unknown";
  try {
    const [before, behind = []] = plain(address.split("%")[0]).split("::").map((half) => half.split(":").filter(Boolean));
    const groups = [...before, ...Array(8 - before.length - behind.length).fill("0"), ...behind];
    if (groups.slice(0, 6).join(":") !== "0:0:0:0:0:ffff") return `${plain(`${groups.slice(0, 4).join(":")}::`)}/64`;
    return groups.slice(6).flatMap((group) => [Number.parseInt(group, 16) >> 8, Number.parseInt(group, 16) & 255]).join(".");
  } catch {
    return address;
  }
}
