// Keeps the statements of the work from ending its transaction, and from reaching the connection after that end.
//
// In `Promise.all([book(), check()])`, `book` runs on after `check` has thrown. A statement that follows the ROLLBACK
// commits by itself, or lands in the transaction of the connection's next user. Each ORM leaves another gap for that,
// except Knex and Prisma 8. The pool of node-pg has its fence in pool.js, and Prisma in prisma.js.
//
// An ORM is recognized by its documented members only. But Drizzle, Kysely, TypeORM and Sequelize document no way to stop
// a statement just before it is sent, so their fences depend on internals. Each fence therefore has a probe: a harmless
// statement that it must refuse. If a release of the ORM gets that past the fence, its transactions are refused.

import { AsyncLocalStorage } from "#runtime";
import { checkOpen, checkStatement, checkWithin } from "./pool.js";
import { fencePrisma7, fencePrisma8 } from "./prisma.js";

/** @typedef {{ isOpen: boolean, rollback(): unknown, rows(statement: string): Promise<unknown> }} State */
/** @typedef {(columns: string[] | undefined, ...query: Parameters<import("../../index.js").Sql>) => PromiseLike<unknown>} Send */

/**
 * @typedef {object} Fence
 * @property {any} binding What the work gets.
 * @property {() => Promise<unknown>} [drain] The transaction must not end before this is done.
 * @property {() => Promise<void>} [probe] Throws unless the fence works. The receipt's `sql` must be known to use the transaction.
 * @property {Send} [send] Runs the receipt's statements, for an ORM that has no template tag for that.
 */

/** Inside a transaction, PostgreSQL only warns of this statement. An ORM may log its refusal. */
const PROBE = "BEGIN /* onceward checks once that this is refused */";
/** @type {WeakSet<object>} The prototypes of the transactions that have passed their probe. */
const probed = new WeakSet();

/** @type {(orm: string, cause?: unknown) => Error} */
const unsupported = (orm, cause) => new TypeError(`receipts can't keep this ${orm} from writing after its transaction: use node-pg, and a version of ${orm} that the manual lists`, { cause });

/** @type {(object: any, ...names: string[]) => boolean} */
export const hasMethods = (object, ...names) => names.every((name) => typeof object?.[name] === "function");

/**
 * @param {any} tx The ORM's transaction.
 * @param {State} state
 * @returns {Fence}
 */
export function fence(tx, state) {
  if (hasMethods(tx, "$queryRaw")) return fencePrisma7(tx, state);
  if (hasMethods(tx, "toSql", "query", "execute") && hasMethods(tx.raw, "sql")) return fencePrisma8(tx);

  const raw = () => state.rows(PROBE);
  /** @type {(orm: string, install: () => unknown, ...attempts: (() => unknown)[]) => Fence} `install` may return a binding. */
  const probing = (orm, install, ...attempts) => {
    const probe = async () => {
      if (probed.has(Object.getPrototypeOf(tx))) return;
      for (const attempt of attempts) if (!(await isRefused(attempt))) throw unsupported(orm);
      probed.add(Object.getPrototypeOf(tx));
    };
    try {
      return { binding: install() ?? tx, probe };
    } catch (error) {
      throw unsupported(orm, error);
    }
  };
  if (hasMethods(tx, "setTransaction", "$with")) {
    const fenced = probing("Drizzle", () => fenceDrizzle(tx, state), ...probesOfDrizzle(tx));
    claimConnection(tx.session.client, state);
    return fenced;
  }
  if (hasMethods(tx, "selectFrom", "withoutPlugins")) return probing("Kysely", () => fenceKysely(tx, state), raw);
  if (hasMethods(tx, "getRepository") && tx.queryRunner) return probing("TypeORM", () => fenceTypeOrm(tx.queryRunner, state), raw);
  if (hasMethods(tx, "afterCommit") && tx.LOCK) return probing("Sequelize", () => fenceSequelize(tx, state), raw, () => probeSavepoints(tx));
  if (hasMethods(tx, "savepoint", "raw", "on")) return probing("Knex", () => fenceKnex(tx), raw);
  return { binding: tx };
}

/**
 * Returns whether a fence refuses the attempt. Other errors are passed on.
 * @param {() => unknown} attempt
 * @returns {Promise<boolean>}
 */
async function isRefused(attempt) {
  try {
    await attempt();
    return false;
  } catch (/** @type {any} */ error) {
    // Each ORM wraps the error in its own way, but keeps the message.
    if (`${error} ${error?.cause}`.includes("onceward: ")) return true;
    throw error;
  }
}

/**
 * Knex reports a statement just before it sends it. Its own COMMIT and ROLLBACK have no method.
 * @param {any} tx
 */
function fenceKnex(tx) {
  tx.on("query", (/** @type {{ method?: string, sql: string }} */ { method, sql }) => method && checkWithin(sql));
}

/** @type {WeakMap<object, State>} The last transaction on each of Drizzle's connections. */
const users = new WeakMap();

/**
 * Drizzle lets transactions share a connection. Neither of them can go on then.
 * @param {object} client
 * @param {State} state
 */
function claimConnection(client, state) {
  if (users.get(client)?.isOpen) {
    users.get(client)?.rollback();
    throw new TypeError("two transactions share one connection: give Drizzle a Pool");
  }
  users.set(client, state);
}

/** @type {(original: object, changes: object) => any} */
const derived = (original, changes) => Object.assign(Object.create(Object.getPrototypeOf(original)), original, changes);

/**
 * Drizzle never checks its transaction. This returns a copy of `tx` that does.
 * @param {any} tx
 * @param {{ isOpen: boolean }} state
 * @returns {object}
 */
function fenceDrizzle(tx, state) {
  const { client } = tx.session;
  if (typeof client.query !== "function") throw new TypeError("the driver is not node-pg");
  /** @type {(statement: any, ...more: unknown[]) => Promise<unknown>} */
  const query = async (statement, ...more) => {
    checkStatement(statement, state.isOpen);
    return await client.query(statement, ...more);
  };
  const session = derived(tx.session, { client: { query } });
  const relational = Object.entries(tx.query ?? {}).map(([table, builder]) => [table, derived(builder, { session })]);
  return derived(tx, { session, query: Object.fromEntries(relational) });
}

/** @type {(tx: any) => (() => unknown)[]} Statements, nested transactions and relational queries each have their way to the connection. */
function probesOfDrizzle(tx) {
  /** @type {() => any} */
  const ended = () => fenceDrizzle(tx, { isOpen: false });
  const relational = Object.keys(tx.query ?? {}).slice(0, 1).map((table) => () => ended().query[table].findMany({ limit: 0 }));
  return [() => ended().execute(PROBE), () => ended().transaction(async () => {}), ...relational];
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

/**
 * Sends a statement in a nested transaction whose parent seems to be finished.
 * @param {any} tx
 */
async function probeSavepoints(tx) {
  const nested = await tx.sequelize.transaction({ transaction: tx });
  tx.finished = "commit";
  try {
    await tx.sequelize.query("SELECT 1", { transaction: nested, logging: false });
  } catch {
    // Sequelize has refused it. If the connection is lost instead, the receipt's next statement fails.
    checkOpen(false);
  } finally {
    tx.finished = undefined;
  }
}
