// One transaction of an ORM or a pool. Their callback stays open until the transaction is told to end.

import { stateOf } from "./errors.js";
import { fence } from "./fences.js";
import { Pooled } from "./pool.js";
import { COLUMNS } from "./table.js";

/** @import { Database, Transact } from "../../index.js" */
/** @import { Fence, Send } from "./fences.js" */

/** @typedef {Database | Transact<any>} Source */

const ADVICE = "database must return the promise of one transaction, and sql the rows of a statement in it: (work) => orm.transaction((tx) => work(tx, sql))";
/** A commit runs the query of this cursor, which fails with that text. So does a statement outside of a transaction. */
const GUARD = "DECLARE onceward CURSOR WITH HOLD FOR SELECT current_setting('only the receipt may commit, and its sql must use the transaction')";

export class OpenTransaction {
  /** @type {any} The ORM's transaction, or the pool's, as the work gets it. */
  binding;
  /** @type {Pooled | undefined} */
  pooled;
  /** @type {Send | undefined} It is missing unless the transaction is open. */
  #send;
  /** @type {Fence["probe"]} */
  #probe;
  /** @type {(commits: boolean) => void} */
  #end = () => {};
  /** @type {Promise<unknown> | undefined} */
  #ended;

  get isOpen() {
    return this.#send !== undefined;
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
        if (isSpent) throw new TypeError(ADVICE);
        const { binding, drain, probe, send } = fence(tx, this);
        if (typeof sql === "function") this.#send = (_, ...query) => sql(...query);
        else if (send) this.#send = send;
        else throw new TypeError(ADVICE);
        [isSpent, this.binding, this.#probe] = [true, binding, probe];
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
    if (this.#send === undefined) throw new Error(`the transaction has ended before its receipt: leave its end to the receipt. ${ADVICE}`);
    /** @type {(number: string) => string | undefined} */
    const valueOf = (number) => values[Number(number) - 1]?.toString();
    // Prisma 8 takes no null as a parameter.
    const text = statement.replace(/\$(\d)/g, (name, number) => `${valueOf(number) === undefined ? "NULL" : name}::text`);
    const [parts, columns] = [text.split(/\$\d/), COLUMNS.get(statement)];
    const used = [...text.matchAll(/\$(\d)/g)].map(([, number]) => valueOf(number));
    const rows = await this.#send(columns, Object.assign(parts, { raw: [...parts] }), ...used);
    if (!columns) return [];
    if (!Array.isArray(rows)) throw new TypeError(ADVICE);
    return rows;
  }

  /** Until `unbind`, nobody can commit. */
  async guard() {
    if (!this.pooled) await this.rows(GUARD);
    await this.#probe?.();
  }

  /** Lets the receipt commit. */
  async unbind() {
    if (this.pooled) this.pooled.isBound = false;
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
    this.#send = undefined;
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
