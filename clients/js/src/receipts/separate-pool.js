// A second pool for the receipts of a route behind another layer of idempotency.
//
// A request holds its connection until it responds. The handler of such a route may commit by itself through the pool
// that `database` names. If receipts held that pool's connections, each handler would wait for ever for another one.

import { shared } from "../copies.js";

/** @import { Source } from "./transaction.js" */

const EVENTS = ["connect", "acquire", "release", "remove", "error"];
/** Nobody ends the second pool, so its idle connections close soon. */
const OPTIONS = { min: 0, idleTimeoutMillis: 1_000, allowExitOnIdle: true };

/** @type {WeakMap<Source, Source>} */
const separatePools = shared("separatePools", new WeakMap());

/**
 * Returns a pool with the options and the listeners of a `Pool` of node-pg. Any other database is returned as it is.
 * @param {Source & Record<string, any>} database
 * @returns {Source}
 */
export function separatePool(database) {
  if (!database.options || !database.emit || database.ending) return database;
  const known = separatePools.get(database);
  if (known) return known;
  const pool = Reflect.construct(database.constructor, [database.options]);
  Object.assign(pool.options, OPTIONS);
  for (const event of EVENTS) pool.on(event, (/** @type {unknown[]} */ ...details) => database.ending || database.emit(event, ...details));
  separatePools.set(database, pool);
  return pool;
}
