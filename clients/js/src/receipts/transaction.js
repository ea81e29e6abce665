// One transaction of an ORM or a pool. Their callback stays open until the transaction is told to end.

import { stateOf } from "./errors.js";
import { fence } from "./fences.js";
import { Pooled } from "./pool.js";

/** @import { Database, Sql, Transact } from "../../index.js" */

/** @typedef {Database | Transact<any>} Source */

const ADVICE = "database must return the promise of one transaction, and sql the rows of a statement in it: (work) => orm.transaction((tx) => work(tx, sql))";
/** A commit runs the query of this cursor, which fails with that text. So does a statement outside of a transaction. */
const GUARD = "DECLARE onceward CURSOR WITH HOLD FOR SELECT current_setting('only the receipt may commit, and its sql must use the transaction')";

export class OpenTransaction {
  /** @type {any} The ORM's transaction, or the pool's, as the work gets it. */
  binding;
  /** @type {Pooled | undefined} */
  pooled;
  /** @type {Sql | undefined} It is missing unless the transaction is open. */
  #sql;
  /** @type {(commits: boolean) => void} */
  #end = () => {};
  /** @type {Promise<unknown> | undefined} */
  #ended;

  get isOpen() {
    return this.#sql !== undefined;
  }

  /**
   * @param {Source} database
   * @returns {Promise<void>}
   */
  begin(database) {
    const transact = typeof database === "function" ? database : (this.pooled = new Pooled(database)).transact;
    let isSpent = false;
    return new Promise((begun, failed) => {
      /** @type {Parameters<Transact<any>>[0]} */
      const work = async (tx, sql) => {
        // The handler can't run again for an ORM that retries.
        if (isSpent || typeof sql !== "function") throw new TypeError(ADVICE);
        const { binding, drain } = fence(tx, this);
        [isSpent, this.binding, this.#sql] = [true, binding, sql];
        begun();
        const commits = await new Promise((end) => (this.#end = end));
        await drain?.();
        if (!commits) throw new Error("onceward: the receipt rolls this transaction back");
      };
      this.#ended = (async () => transact(work))().finally(() => {
        isSpent = true;
        this.#close(false);
      });
      this.#ended.then(() => failed(new TypeError(ADVICE)), failed);
    });
  }

  /**
   * @param {string} statement
   * @param {unknown[]} [values] They are sent as text, which all libraries pass on alike.
   * @returns {Promise<any[]>} The rows of a SELECT, and none for another statement.
   */
  async rows(statement, values = []) {
    if (this.#sql === undefined) throw new Error(`the transaction has ended before its receipt: leave its end to the receipt. ${ADVICE}`);
    const parts = statement.replace(/\$\d/g, "$&::text").split(/\$\d/);
    const used = [...statement.matchAll(/\$(\d)/g)].map(([, number]) => values[Number(number) - 1]?.toString() ?? null);
    const rows = await this.#sql(Object.assign(parts, { raw: [...parts] }), ...used);
    if (!/^(SELECT|WITH)/.test(statement)) return [];
    if (!Array.isArray(rows)) throw new TypeError(ADVICE);
    return rows;
  }

  /** Until `unbind`, nobody can commit. */
  async guard() {
    if (!this.pooled) await this.rows(GUARD);
  }

  /** With a pool, the statements that follow are sent together with the COMMIT. */
  async unbind() {
    if (this.pooled) [this.pooled.isBound, this.pooled.defersStatements] = [false, true];
    else await this.rows("CLOSE onceward");
  }

  async commit() {
    this.#close(true);
    await this.#ended;
  }

  /** It does nothing if the transaction has not begun, or has ended. */
  async rollback() {
    this.#close(false);
    await this.#ended?.catch(() => {});
  }

  /** @param {boolean} commits */
  #close(commits) {
    if (this.pooled) this.pooled.isBound = false;
    this.#sql = undefined;
    this.#end(commits);
  }
}

/**
 * Commits one statement by itself. It makes no serializable transaction of the application fail.
 * @param {Source} database
 * @param {string} statement
 * @param {unknown[]} [values]
 * @param {{ keepsLevel?: boolean }} [options]
 * @returns {Promise<any[]>}
 */
export async function runAlone(database, statement, values, { keepsLevel } = {}) {
  const transaction = new OpenTransaction();
  try {
    await transaction.begin(database);
    if (!keepsLevel) await transaction.rows("SET TRANSACTION ISOLATION LEVEL READ COMMITTED");
    const rows = await transaction.rows(statement, values);
    await transaction.commit();
    return rows;
  } catch (error) {
    await transaction.rollback();
    // The application's function has run a query, which settles the level.
    if (!keepsLevel && stateOf(error) === "25001") return await runAlone(database, statement, values, { keepsLevel: true });
    throw error;
  }
}
