// A semaphore that keeps one connection of a pool free of the receipts of requests.
//
// A request holds its connection until it responds. If requests held them all, and each handler then queried the pool,
// all would wait for ever.

import { clearTimeout, setTimeout } from "#clock";
import { shared } from "../copies.js";

/** @import { Database } from "../../index.js" */

/** @type {WeakMap<Database, { taken: number, waiting: Set<() => void> }>} */
const semaphores = shared("semaphores", new WeakMap());

/**
 * Waits for a permit, at most as long as the pool waits for a connection.
 * @param {Database & { options?: { max?: number, connectionTimeoutMillis?: number } }} pool
 * @returns {Promise<() => void>} A function that returns the permit.
 */
export async function takePermit(pool) {
  const { max = Infinity, connectionTimeoutMillis: timeoutMs } = pool.options ?? {};
  const semaphore = semaphores.get(pool) ?? { taken: 0, waiting: new Set() };
  semaphores.set(pool, semaphore);
  if (semaphore.taken < Math.max(max - 1, 1)) semaphore.taken++;
  else await waitIn(semaphore.waiting, timeoutMs);
  return () => {
    const [next] = semaphore.waiting;
    if (next) next();
    else semaphore.taken--;
  };
}

/**
 * @param {Set<() => void>} waiting
 * @param {number} [timeoutMs]
 * @returns {Promise<void>}
 */
function waitIn(waiting, timeoutMs) {
  return new Promise((resolve, reject) => {
    const timer = timeoutMs ? setTimeout(expire, timeoutMs) : undefined;
    function admit() {
      waiting.delete(admit);
      clearTimeout(timer);
      resolve();
    }
    function expire() {
      waiting.delete(admit);
      reject(new Error("the pool had no connection for a receipt within its connectionTimeoutMillis"));
    }
    waiting.add(admit);
  });
}
