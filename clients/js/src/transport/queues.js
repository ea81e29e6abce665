// Limits the concurrent calls to one URL, apart from batches. Each kind of call has its own queue, so new work delays no
// completion.

import { clearTimeout, setTimeout } from "#clock";
import { sharesIo } from "#runtime";
import { TIMER_MAX_MS } from "../retries.js";

/** @import { Outgoing } from "./exchange.js" */

/** How many calls of one kind to one URL are in flight at most. */
const CALLS_MAX = sharesIo ? 64 : Infinity;

/** A semaphore whose callers wait in order. */
class Queue {
  #free = CALLS_MAX;
  /** @type {Set<(isAcquired: boolean) => void>} */
  #waiting = new Set();

  /**
   * Returns whether the call has got a permit within this time. Then it must `release`.
   * @param {number} ms
   * @returns {Promise<boolean>}
   */
  async acquire(ms) {
    if (this.#free > 0) return this.#free-- > 0;
    return await new Promise((resolve) => {
      /** @param {boolean} isAcquired */
      const wake = (isAcquired) => {
        clearTimeout(timer);
        this.#waiting.delete(wake);
        resolve(isAcquired);
      };
      const timer = setTimeout(wake, Math.min(ms, TIMER_MAX_MS), false);
      this.#waiting.add(wake);
    });
  }

  release() {
    const [next] = this.#waiting;
    if (next) next(true);
    else this.#free++;
  }
}

export class Queues {
  #begin = new Queue();
  #waitingBegin = new Queue();
  #longPoll = new Queue();
  #lease = new Queue();
  #other = new Queue();

  /**
   * @param {Outgoing} request
   * @returns {Queue}
   */
  of({ path, waitMs }) {
    if (path.endsWith("/begin")) return waitMs ? this.#waitingBegin : this.#begin;
    if (waitMs) return this.#longPoll;
    return /\/(extend|settle|refund|complete|abandon)$/.test(path) ? this.#lease : this.#other;
  }
}
