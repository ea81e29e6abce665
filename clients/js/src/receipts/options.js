// Checks the option `database`, and `onLeaseExpiry`, which depends on it.

/** @type {(database: any) => import("./transaction.js").Source} */
export function checkDatabase(database) {
  if (typeof database?.connect === "function" && typeof database.totalCount === "number") return database;
  // Knex and Postgres.js are functions, too.
  if (typeof database === "function" && !(database.transaction ?? database.begin)) return database;
  const given = typeof database === "function" ? "client" : typeof database?.connect === "function" ? "Client" : typeof database;
  throw new TypeError(`receipts need PostgreSQL: database must be (work) => orm.transaction((tx) => work(tx, sql)) or a Pool of node-pg, not this ${given}`);
}

/**
 * Checks both options, and returns what happens to a key whose lease expires.
 * @param {{ onLeaseExpiry?: "hold" | "takeover", database?: unknown }} options
 * @returns {"hold" | "takeover"}
 */
export function leaseExpiryOf({ onLeaseExpiry, database }) {
  if (![undefined, "hold", "takeover"].includes(onLeaseExpiry)) throw new RangeError('onLeaseExpiry must be "hold" or "takeover"');
  if (database === undefined) return onLeaseExpiry ?? "hold";
  checkDatabase(database);
  if (onLeaseExpiry === "hold") throw new RangeError("with database, the receipt decides whether work runs again: leave out onLeaseExpiry");
  return "takeover";
}
