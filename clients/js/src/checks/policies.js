// Remembers whether each stored policy fails closed, and whether it is a quota. The client needs both when a check gets
// no result.

import { shared } from "../copies.js";
import { isRate } from "../rates.js";

/** How many clusters, and how many policies of each, are remembered. With more, the oldest is forgotten. */
const KNOWN_MAX = 10_000;

/** @type {Map<string, KnownPolicies>} */
const byCluster = shared("policies", new Map());

export class KnownPolicies {
  /** @type {Map<string, { failsClosed: boolean, mayBeQuota: boolean }>} */
  #byName = new Map();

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
      const known = this.#byName.get(result.policy) ?? remember(this.#byName, result.policy, { failsClosed: false, mayBeQuota: true });
      known.failsClosed = result.on_unavailable === "deny";
      // A quota has no period either if its result is degraded, or its key is exempt or blocked.
      const wasCounted = !result.degraded && result.allowed && result.remaining < result.limit;
      if (result.period || wasCounted) known.mayBeQuota = Boolean(result.period);
    }
  }

  /** @type {(policy: string) => boolean} Whether the last result had `on_unavailable: deny`. */
  failsClosed(policy) {
    return this.#byName.get(policy)?.failsClosed ?? false;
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
