// Two layers of the idempotency middleware on one request: one for the whole application, and one for a route.
//
// A request has one attempt. An inner layer with another `database` replaces that of the outer layer, and any other inner
// layer leaves it alone. Each says so once, unless the outer layer already does all that it asks for.

import { nameOf } from "./options.js";

/** @import { IdempotencyOptions } from "../../index.js" */
/** @import { RunningAttempt } from "./attempt.js" */
/** @import { Incoming } from "./idempotency.js" */

/** These options act only on the attempt that their layer begins. */
const OF_ATTEMPT = /** @type {const} */ (["scope", "keyHeader", "fingerprint", "leaseMs", "ttlMs", "waitMs", "onLeaseExpiry", "frees", "maxBodyBytes"]);
const REMEDY = "Give the outer layer a when that leaves this route out";

/** @type {(value: unknown) => unknown} The order of a list doesn't count. */
const spelled = (value) => (typeof value === "function" ? value : [value].flat().sort().join());

/** @type {(incoming: Incoming) => string} */
export const routeOf = ({ method, target }) => `${method} ${target.split("?")[0]}`;

/** What a layer says about the requests that reach it with an attempt. */
export class LayerWarnings {
  #given;
  #hasWarned = false;

  /** @param {IdempotencyOptions<any>} given The layer's options, without the defaults. */
  constructor(given) {
    this.#given = { ...given };
  }

  /** @param {Incoming} incoming */
  replaces(incoming) {
    this.#warn(`${routeOf(incoming)} has two layers of idempotency, so the one with the route's database abandons the outer attempt and begins its own. The outer layer still stores errors from between the layers, which can hide a committed receipt from retries, and applies its own keyHeader, fingerprint and maxBodyBytes. ${REMEDY}, and give receipts a pool of their own`);
  }

  /**
   * @param {RunningAttempt} outer
   * @param {object} request
   * @param {Incoming} incoming
   * @returns {Promise<void>}
   */
  async leavesAlone(outer, request, incoming) {
    if (this.#hasWarned) return;
    const given = this.#given;
    /** @type {string[]} */
    const ignored = OF_ATTEMPT.filter((name) => given[name] !== undefined && spelled(given[name]) !== spelled(outer.basis.options[name]));
    // The request doesn't need this account, so an error must not end it.
    const account = await (async () => nameOf(await given.account(request), "account"))().catch(() => undefined);
    if (account !== outer.account) ignored.unshift("account");
    if (ignored.length > 0) this.#warn(`${routeOf(incoming)} has two layers of idempotency, and these options of the inner one are ignored: ${ignored.join(", ")}. ${REMEDY}`);
  }

  /** @param {string} message */
  #warn(message) {
    if (!this.#hasWarned) console.warn(`onceward: ${message}`);
    this.#hasWarned = true;
  }
}
