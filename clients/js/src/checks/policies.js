// Remembers what each stored policy does in an outage, and whether it is a quota. The client needs both when a check gets
// no result.

import { shared } from "../copies.js";
import { isRate } from "../rates.js";
import { Fallback } from "./fallback.js";

/** @typedef {"allow" | "deny" | "local"} OnUnavailable */

/** How many clusters, and how many policies of each, are remembered. With more, the oldest is forgotten. */
const KNOWN_MAX = 10_000;

/** @type {Map<string, KnownPolicies>} */
const byCluster = shared("policies", new Map());

export class KnownPolicies {
  /** @type {Map<string, { onUnavailable: OnUnavailable, mayBeQuota: boolean }>} */
  #byName = new Map();
  fallback = new Fallback();

  /**
   * Returns what all clients with these URLs share, so that one which is made for each request knows it too.
   * @param {string[]} urls
   * @returns {KnownPolicies}
   */
  static of(urls) {
    const cluster = urls.toSorted().join(" ");
    return byCluster.get(cluster) ?? remember(byCluster, cluster, new KnownPolicies());
  }

  /** @param {Record<string, any>[]} results The results of a check, as a node sends them. */
  note(results) {
    for (const result of results) {
      // The name of an inline rate begins with "=".
      if (result.policy === undefined || result.policy[0] === "=") continue;
      const known = this.#byName.get(result.policy) ?? remember(this.#byName, result.policy, { onUnavailable: "local", mayBeQuota: true });
      known.onUnavailable = result.shadow ? "allow" : (result.on_unavailable ?? "local");
      // A quota has no period either if its result is degraded, or its key is exempt or blocked.
      const wasCounted = !result.degraded && result.allowed && result.remaining < result.limit;
      if (result.period || wasCounted) known.mayBeQuota = Boolean(result.period);
    }
  }

  /** @type {(policy: string) => OnUnavailable | undefined} What the last result said, if there was one. A shadow allows. */
  onUnavailable(policy) {
    return isRate(policy) ? "local" : this.#byName.get(policy)?.onUnavailable;
  }

  /** @type {(policy: string) => boolean} It is false for an inline rate, and once a result has shown that the policy is no quota. */
  mayBeQuota(policy) {
    return this.#byName.get(policy)?.mayBeQuota ?? !isRate(policy);
  }
}

/**
 * @template T
 * @param {Map<string, T>} map
 * @param {string} name
 * @param {T} value
 * @returns {T}
 */
function remember(map, name, value) {
  const [oldest] = map.keys();
  if (map.size >= KNOWN_MAX) map.delete(oldest);
  map.set(name, value);
  return value;
}
