// The bound on calls other than checks. Each waits only behind those of its kind, so new work delays no completion.

import { clearTimeout, setTimeout } from "#clock";
import { sharesIo } from "#runtime";
import { TIMER_MAX_MS } from "../retries.js";

/** @import { Outgoing } from "./exchange.js" */

/** How many calls of one kind to one URL are in flight at most. */
const CALLS_MAX = sharesIo ? 64 : Infinity;

class Lane {
  #free = CALLS_MAX;
  /** @type {Set<(hasEntered: boolean) => void>} */
  #waiting = new Set();

  /**
   * Returns whether it was the call's turn within this time. Then it must `leave`.
   * @param {number} ms
   * @returns {Promise<boolean>}
   */
  async enter(ms) {
    if (this.#free > 0) return this.#free-- > 0;
    return await new Promise((resolve) => {
      /** @param {boolean} hasEntered */
      const wake = (hasEntered) => {
        clearTimeout(timer);
        this.#waiting.delete(wake);
        resolve(hasEntered);
      };
      const timer = setTimeout(wake, Math.min(ms, TIMER_MAX_MS), false);
      this.#waiting.add(wake);
    });
  }

  leave() {
    const [next] = this.#waiting;
    if (next) next(true);
    else this.#free++;
  }
}

export class Lanes {
  #begin = new Lane();
  #waitingBegin = new Lane();
  #lease = new Lane();
  #other = new Lane();

  /**
   * @param {Outgoing} request
   * @returns {Lane}
   */
  of({ path, waitMs }) {
    if (path.endsWith("/begin")) return waitMs ? this.#waitingBegin : this.#begin;
    return /\/(extend|settle|refund|complete|abandon)$/.test(path) ? this.#lease : this.#other;
  }
}
