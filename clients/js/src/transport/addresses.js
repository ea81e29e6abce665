// The addresses of a name. Each new connection looks it up, but the last addresses serve if that fails or takes long.

import { randomBytes } from "node:crypto";
import dns from "node:dns";
import { isIP } from "node:net";
import { performance, setTimeout } from "#clock";

/** Once a lookup has taken this long, connections go to the last addresses. */
const LOOKUP_WAIT_MAX_MS = 250;
/** After a switch of addresses, a 5xx causes no further one for this long, so that overload causes no flood of new connections. */
const STAY_MIN_MS = 1_000;

export class Addresses {
  /** @type {string[]} Calls go to the first one. */
  known;
  #name;
  /** @type {{ begun: Promise<unknown>, ended: Promise<void> } | undefined} */
  #lookup;
  #leftAt = -Infinity;
  #turns = 0;

  /** @param {string} name */
  constructor(name) {
    this.#name = name;
    this.known = isIP(name) ? [name] : [];
  }

  /**
   * Returns the addresses to try. Each probe begins with another one.
   * @param {import("./exchange.js").Exchange} exchange
   * @returns {Promise<string[]>}
   */
  async inOrder(exchange) {
    if (!isIP(this.#name)) {
      const { begun, ended } = (this.#lookup ??= this.#lookUp());
      exchange.waitsForThread = this.known.length === 0;
      await Promise.race([begun, ended]);
      exchange.waitsForThread = false;
      await ended;
    }
    const first = exchange.isProbe ? this.#turns++ % this.known.length : 0;
    return [...this.known.slice(first), ...this.known.slice(0, first)];
  }

  /** @param {string} address It moves to the front. */
  prefer(address) {
    this.known.sort((one, other) => Number(other === address) - Number(one === address));
  }

  /** @param {string} address If it is the first, it moves to the back. */
  leave(address) {
    if (this.known.length < 2 || address !== this.known[0]) return;
    this.known = [...this.known.slice(1), address];
    this.#leftAt = performance.now();
  }

  /** @param {string} address Like `leave`, for an address that has responded with a 5xx. */
  tryAnother(address) {
    if (performance.now() - this.#leftAt >= STAY_MIN_MS) this.leave(address);
  }

  #lookUp() {
    // A lookup waits for the thread pool, which the application may have filled, for example with password hashes. A
    // tiny job is queued just before it. Until that has run, the delay is ours and not the resolver's.
    const begun = new Promise((resolve) => randomBytes(1, resolve));
    /** @type {Promise<dns.LookupAddress[]>} */
    const found = new Promise((resolve, reject) => dns.lookup(this.#name, { all: true }, (error, all) => (error ? reject(error) : resolve(all))));
    const stored = found.finally(() => (this.#lookup = undefined)).then((all) => {
      const addresses = all.map(({ address }) => address);
      // Resolvers shuffle their records, but the known addresses keep their order.
      this.known = [...new Set([...this.known.filter((address) => addresses.includes(address)), ...addresses])];
    });
    if (this.known.length === 0) return { begun, ended: stored };
    /** @type {Promise<void>} */
    const late = new Promise((resolve) => setTimeout(resolve, LOOKUP_WAIT_MAX_MS).unref());
    return { begun, ended: Promise.race([stored.catch(() => {}), late]) };
  }
}
