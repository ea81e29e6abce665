// Counts requests in this process while all nodes of a cluster are down, in a fixed window for each limit and key.
//
// An inline rate states its own numbers. Those of a stored policy come from the `RateLimit-Policy` header of an earlier
// response, preferably for the same key, because plans and overrides differ. The header is parsed only in an outage.

import { performance } from "#clock";
import { isRate, nameOfRate, partsOf } from "../rates.js";
import { memory } from "./memory.js";

/** @import { Limit } from "../../index.js" */
/** @import { NodeResponse } from "../response.js" */

/** @typedef {{ allowed: boolean, limit: number, remaining: number, retry_after_ms: number | null, [field: string]: unknown }} Result It looks like a node's. */

/** These two stand in the place of a key's header. */
const EXEMPT = "exempt";
const BLOCKED = "blocked";
/** The header of a banned key follows this word and the time at which the ban ends. */
const BANNED = /^banned (\S+) /;
/** How many headers of policies and their plans are kept. With more, all are forgotten. */
const HEADERS_MAX = 10_000;

export class Fallback {
  /** It keeps the keys of clusters apart. */
  #id = Math.random().toString(36).slice(2);
  /** @type {Map<string, string>} The last header of each policy, and of each of its plans. */
  #headers = new Map();

  /**
   * @param {Limit[]} limits Each has a cost of at least 1.
   * @param {NodeResponse} response
   */
  learn(limits, { status, json: { results }, fields }) {
    const header = fields["ratelimit-policy"];
    limits.forEach(({ policy, key }, at) => {
      const result = results?.[at];
      if (!result || isRate(policy) || result.degraded || result.shadow) return;
      const name = this.#nameOf(policy, key);
      if (result.reason === "no_plan") return memory.remember(name, BLOCKED);
      if (result.reason === "banned") return memory.remember(name, `banned ${performance.now() + result.retry_after_ms} ${header}`);
      if (result.allowed && result.remaining >= result.limit && !result.period) {
        // A check that another limit refuses takes nothing from anybody.
        if (status === 200) memory.remember(name, EXEMPT);
      } else if (header !== undefined) {
        memory.remember(name, header);
        if (result.overridden) return;
        if (this.#headers.size >= HEADERS_MAX) this.#headers.clear();
        this.#headers.set(policy, header).set(`${policy} ${result.plan ?? ""}`, header);
      }
    });
  }

  /**
   * Takes the costs from all limits, or from none. A limit whose numbers are unknown has no result.
   * @param {Limit[]} limits
   * @returns {{ results: (Result | undefined)[], giveBack: () => void }}
   */
  take(limits) {
    const now = performance.now();
    /** @type {(() => void)[]} */
    const taken = [];
    const results = limits.map(({ policy, key, cost = 1, plan }) => {
      const name = this.#nameOf(policy, key);
      const header = isRate(policy) ? undefined : (memory.recall(name) ?? this.#headers.get(`${policy} ${plan ?? ""}`) ?? this.#headers.get(policy));
      if (header === BLOCKED) return { allowed: false, limit: 0, remaining: 0, retry_after_ms: null, reset_after_ms: 0, reason: "no_plan", degraded: "local" };
      const numbers = numbersOf(policy, header?.replace(BANNED, ""));
      if (numbers === undefined) return undefined;
      const { limit, windowMs } = numbers;
      const banMs = Math.ceil(Number(BANNED.exec(header ?? "")?.[1]) - now);
      if (banMs > 0) return { allowed: false, limit, remaining: 0, retry_after_ms: banMs, reset_after_ms: banMs, reason: "banned", degraded: "local" };
      const count = memory.count(name, windowMs, now);
      const [allowed, leftMs] = [count.used + cost <= limit, Math.ceil(count.endsAt - now)];
      if (allowed) {
        count.used += cost;
        taken.push(() => (count.used -= cost));
      }
      const verdict = allowed ? { retry_after_ms: 0 } : { retry_after_ms: cost > limit ? null : leftMs, reason: "rate" };
      return { allowed, limit, remaining: Math.max(limit - count.used, 0), reset_after_ms: leftMs, degraded: "local", ...verdict };
    });
    const giveBack = () => taken.splice(0).forEach((undo) => undo());
    if (results.some((result) => result?.allowed === false)) giveBack();
    return { results, giveBack };
  }

  /** @type {(policy: string, key: string) => void} */
  reset(policy, key) {
    memory.clearCount(this.#nameOf(policy, key));
  }

  /** @type {(policy: string, key: string) => string} The spellings of a rate have one name, as on the nodes. */
  #nameOf(policy, key) {
    return `${this.#id} ${isRate(policy) ? nameOfRate(policy) : policy} ${key}`;
  }
}

/**
 * @param {string} policy
 * @param {string | undefined} header
 * @returns {{ limit: number, windowMs: number } | undefined} It is missing for an exempt key, and for slots, which have no window.
 */
function numbersOf(policy, header) {
  const rate = isRate(policy) && partsOf(policy);
  if (rate) return { limit: Number(rate.tokens), windowMs: Number(rate.windowMs) };
  const item = header?.split(",").find((each) => each.trim().startsWith(`"${policy}";`)) ?? "";
  const [limit, seconds] = [/;q=(\d+)/, /;w=(\d+)/].map((parameter) => Number(parameter.exec(item)?.[1]));
  return limit >= 0 && seconds > 0 ? { limit, windowMs: seconds * 1_000 } : undefined;
}
