// Unlike other ORMs, Drizzle sends a query also behind the end of its transaction, and lets transactions share a connection.

import { checkStatement } from "./pool.js";

/** @type {WeakMap<object, { isOpen: boolean, rollback(): unknown }>} The last transaction on each connection. */
const users = new WeakMap();

/** @type {(original: object, changes: object) => any} */
const derived = (original, changes) => Object.assign(Object.create(Object.getPrototypeOf(original)), original, changes);

/**
 * Returns a copy of Drizzle's `tx` that works only while the transaction is open, or the `tx` of another ORM as it is.
 * @param {any} tx
 * @param {{ isOpen: boolean, rollback(): unknown }} transaction
 */
export function confined(tx, transaction) {
  const client = tx?.session?.client;
  if (typeof client?.query !== "function") return tx;
  if (users.get(client)?.isOpen) {
    users.get(client)?.rollback();
    throw new TypeError("two transactions share one connection: give Drizzle a Pool");
  }
  users.set(client, transaction);
  /** @type {(statement: any, ...more: unknown[]) => Promise<unknown>} */
  const query = async (statement, ...more) => {
    checkStatement(statement, transaction.isOpen);
    return await client.query(statement, ...more);
  };
  return derived(tx, { session: derived(tx.session, { client: { query } }) });
}
