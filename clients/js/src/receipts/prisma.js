// The fences of Prisma, as fences.js describes them. They use only what Prisma documents.

import { checkOpen, checkWithin } from "./pool.js";

/** @import { Fence, Send, State } from "./fences.js" */

/** @type {(tx: any) => Send} Prisma 8's raw SQL must declare the columns that it returns. */
export const sendInPrisma8 = (tx) => async (columns, ...query) => {
  const statement = tx.raw.sql(...query);
  if (!columns) return await tx.execute(statement.affectedCount().build());
  const row = Object.fromEntries(columns.map((name) => [name, { codecId: "pg/text@1", nullable: true }]));
  return await tx.query(statement.returnsRow(row).build());
};

/** @type {(tx: any) => Fence} Prisma 8 refuses late statements by itself. */
export const fencePrisma8 = (tx) => ({ binding: checkingPlans(tx), send: sendInPrisma8(tx) });

/** @type {(tx: any) => object} Returns a view of the transaction that refuses a plan which would end it. */
const checkingPlans = (tx) => new Proxy(tx, {
  get(_, name) {
    if (name === "transaction") return (/** @type {Function} */ work, /** @type {unknown[]} */ ...more) => tx.transaction((/** @type {object} */ inner) => work(checkingPlans(inner)), ...more);
    if (name !== "query" && name !== "execute") return tx[name];
    return (/** @type {object} */ plan, /** @type {unknown[]} */ ...more) => {
      checkWithin(tx.toSql(plan).sql);
      return tx[name](plan, ...more);
    };
  },
});

/**
 * Prisma 7 checks its transaction only at the start of an operation, and a nested write has several statements. So the
 * transaction's end waits for the operations that have started.
 * @param {any} tx
 * @param {State} state
 * @returns {Fence}
 */
export function fencePrisma7(tx, state) {
  /** @type {Set<Promise<unknown>>} */
  const running = new Set();
  /** @type {(operation: PromiseLike<unknown>) => Promise<unknown>} An operation starts when it is awaited. */
  const start = async (operation) => {
    checkOpen(state.isOpen);
    const started = Promise.resolve(operation);
    running.add(started);
    return await started.finally(() => running.delete(started));
  };
  /** @type {(value: any) => boolean} An operation is lazy, so it is a thenable and no promise. */
  const isOperation = (value) => typeof value?.then === "function" && !(value instanceof Promise);
  /** @type {(object: any) => any} It takes the client, a model or an operation. */
  const watched = (object) => new Proxy(object, {
    get(_, name) {
      const value = object[name];
      if (typeof value !== "function" || name === "constructor") return typeof value?.findMany === "function" ? watched(value) : value;
      return (/** @type {any[]} */ ...args) => {
        if (isOperation(object) && ["then", "catch", "finally"].includes(String(name))) return /** @type {any} */ (start(object))[name](...args);
        const [first] = args;
        if (/^\$(query|execute)Raw/.test(String(name))) checkWithin(Array.isArray(first) ? first[0] : first);
        if (name === "$transaction" && typeof first === "function") args[0] = (/** @type {object} */ inner) => first(watched(inner));
        // The methods of an extension reach the client through `this`.
        const result = value.apply(isOperation(object) ? object : watched(object), args);
        return isOperation(result) ? watched(result) : result;
      };
    },
  });
  return { binding: watched(tx), drain: () => Promise.allSettled(running) };
}
