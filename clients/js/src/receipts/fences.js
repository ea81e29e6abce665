// Keeps the statements of the work from ending its transaction, and from reaching the connection after that end.
//
// In `Promise.all([book(), check()])`, `book` runs on after `check` has thrown. A statement that follows the ROLLBACK
// commits by itself, or lands in the transaction of the connection's next user. Each ORM leaves another gap for that,
// except Knex. The pool of node-pg has its fence in pool.js.

import { AsyncLocalStorage } from "#runtime";
import { checkOpen, checkStatement, checkWithin } from "./pool.js";

/** @typedef {{ isOpen: boolean, rollback(): unknown }} State */

/**
 * `binding` is what the work gets. The transaction must not end before `drain` is done.
 * @typedef {{ binding: any, drain?: () => Promise<unknown> }} Fenced
 */

/**
 * @param {any} tx The ORM's transaction.
 * @param {State} state
 * @returns {Fenced}
 */
export function fence(tx, state) {
  if (typeof tx?.$queryRaw === "function") return fencePrisma(tx, state);
  if (typeof tx?.session?.client?.query === "function") return { binding: fenceDrizzle(tx, state) };
  if (typeof tx?.getExecutor === "function") fenceKysely(tx, state);
  else if (tx?.queryRunner?.databaseConnection) fenceTypeOrm(tx.queryRunner, state);
  else if (Array.isArray(tx?.savepoints)) fenceSequelize(tx, state);
  // Knex reports a statement just before it sends it. Its own COMMIT and ROLLBACK have no method.
  else if (tx?.isTransaction) tx.client?.on("query", (/** @type {{ method?: string, sql: string }} */ { method, sql }) => method && checkWithin(sql));
  return { binding: tx };
}

/**
 * Prisma checks its transaction only at the start of an operation, and a nested write has several statements. So the
 * transaction's end waits for the operations that have started.
 * @param {any} tx
 * @param {State} state
 * @returns {Fenced}
 */
function fencePrisma(tx, state) {
  /** @type {Set<Promise<unknown>>} */
  const running = new Set();
  /** @type {(operation: PromiseLike<unknown>) => Promise<unknown>} An operation starts when it is awaited. */
  const start = async (operation) => {
    checkOpen(state.isOpen);
    const started = Promise.resolve(operation);
    running.add(started);
    return await started.finally(() => running.delete(started));
  };
  /** @type {(value: any) => boolean} */
  const isOperation = (value) => value?.[Symbol.toStringTag] === "PrismaPromise";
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

/** @type {WeakMap<object, State>} The last transaction on each of Drizzle's connections. */
const users = new WeakMap();

/** @type {(original: object, changes: object) => any} */
const derived = (original, changes) => Object.assign(Object.create(Object.getPrototypeOf(original)), original, changes);

/**
 * Drizzle never checks its transaction, and lets transactions share a connection. This returns a copy of `tx` that does.
 * @param {any} tx
 * @param {State} state
 * @returns {object}
 */
function fenceDrizzle(tx, state) {
  const { client } = tx.session;
  if (users.get(client)?.isOpen) {
    users.get(client)?.rollback();
    throw new TypeError("two transactions share one connection: give Drizzle a Pool");
  }
  users.set(client, state);
  /** @type {(statement: any, ...more: unknown[]) => Promise<unknown>} */
  const query = async (statement, ...more) => {
    checkStatement(statement, state.isOpen);
    return await client.query(statement, ...more);
  };
  const session = derived(tx.session, { client: { query } });
  const relational = Object.entries(tx.query ?? {}).map(([table, builder]) => [table, derived(builder, { session })]);
  return derived(tx, { session, query: Object.fromEntries(relational) });
}

/**
 * Returns a view of a connection on which these methods first call `check`.
 * @param {any} connection
 * @param {string[]} methods
 * @param {(statement: any) => void} check
 * @returns {object}
 */
function checked(connection, methods, check) {
  return new Proxy(connection, {
    get(_, name) {
      const value = connection[name];
      if (typeof value !== "function" || name === "constructor") return value;
      return (/** @type {unknown[]} */ ...args) => {
        if (methods.includes(String(name))) check(args[0]);
        return value.apply(connection, args);
      };
    },
  });
}

/**
 * Some versions of Kysely check their transaction only before a statement is queued, and close it only once ROLLBACK has
 * returned. All statements of `tx` go through its executor or one that is derived from it, but COMMIT and ROLLBACK don't.
 * @param {any} tx
 * @param {State} state
 */
function fenceKysely(tx, state) {
  const executor = tx.getExecutor();
  const provide = executor.withPlugins([]);
  /** @type {(consumer: (connection: object) => unknown, ...more: unknown[]) => unknown} */
  const provideConnection = (consumer, ...more) => {
    return provide.provideConnection((/** @type {object} */ connection) => consumer(checked(connection, ["executeQuery", "streamQuery"], ({ sql }) => checkStatement(sql, state.isOpen))), ...more);
  };
  const fenced = executor.withConnectionProvider({ provideConnection });
  for (const name of ["provideConnection", "executeQuery", "stream", "withPlugin", "withPlugins", "withPluginAtFront", "withoutPlugins"]) executor[name] = fenced[name].bind(fenced);
}

/** It has a value in the subscribers that TypeORM calls after a transaction. They may still use its connection. */
const afterTransaction = AsyncLocalStorage && new AsyncLocalStorage();

/**
 * TypeORM checks only whether the connection is released. The manager, its repositories and its query builders all take
 * the connection from the query runner.
 * @param {any} runner
 * @param {State} state
 */
function fenceTypeOrm(runner, state) {
  const { databaseConnection: client, broadcaster, release } = runner;
  const { broadcast } = broadcaster;
  let hasEnded = false;
  runner.databaseConnection = checked(client, ["query"], (statement) => {
    if (state.isOpen) checkWithin(statement);
    // A failed COMMIT is followed by a ROLLBACK.
    if (statement !== "ROLLBACK") checkOpen(!hasEnded || afterTransaction?.getStore() === runner);
    hasEnded ||= statement === "COMMIT" || statement === "ROLLBACK";
  });
  broadcaster.broadcast = (/** @type {string} */ event, /** @type {unknown[]} */ ...args) => {
    const call = () => broadcast.call(broadcaster, event, ...args);
    const isHeard = hasEnded && /^AfterTransaction(Commit|Rollback)$/.test(event) && (runner.dataSource ?? runner.connection).subscribers.length > 0;
    return isHeard && afterTransaction ? afterTransaction.run(runner, call) : call();
  };
  runner.release = async () => {
    // While a nested transaction is open, TypeORM ends that one instead, and would release the connection in ours.
    const isOpen = !hasEnded && !runner.isReleased;
    hasEnded = true;
    if (isOpen) await client.query("ROLLBACK").catch(() => {});
    return await release.call(runner);
  };
}

/**
 * Sequelize's own COMMIT and ROLLBACK follow `finished`, and its pool must get the connection itself back.
 * @param {any} tx
 * @param {State} state
 */
function fenceSequelize(tx, state) {
  const { connection } = tx;
  const binding = checked(connection, ["query"], checkWithin);
  Object.defineProperty(tx, "connection", { get: () => (state.isOpen && !tx.finished ? binding : connection) });
  fenceSavepoints(tx);
}

/**
 * Sequelize checks only the transaction that a statement names. So a nested one, as in `findOrCreate`, must count as
 * finished with its parent. It adds itself to the parent's `savepoints`.
 * @param {any} tx
 */
function fenceSavepoints(tx) {
  /** @type {(nested: any) => number} */
  const push = (nested) => {
    /** @type {string | undefined} */
    let finished;
    Object.defineProperty(nested, "finished", {
      get: () => finished ?? tx.finished,
      set(value) {
        finished = value;
      },
    });
    fenceSavepoints(nested);
    return Array.prototype.push.call(tx.savepoints, nested);
  };
  Object.defineProperty(tx.savepoints, "push", { configurable: true, value: push });
}
