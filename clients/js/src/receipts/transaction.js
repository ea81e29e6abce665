// One transaction of an ORM or a pool. Their callback stays open until the transaction is told to end.

import { shared } from "../copies.js";
import { stateOf } from "./errors.js";
import { fence } from "./fences.js";
import { Pooled } from "./pool.js";
import { asTemplate, COLUMNS, inSchema, withValues } from "./table.js";

/** @import { Database, Transact } from "../../index.js" */
/** @import { Fence, Send } from "./fences.js" */

/** @typedef {Database | Transact<any>} Source */
/** @typedef {[statement: string, values?: unknown[]]} Statement */
/** @typedef {{ nodes: import("../nodes.js").Nodes, database: Source, schema?: string }} Table Without a schema, the search path finds it. */

const ADVICE = "database must return the promise of one transaction, and sql the rows of a statement in it: (work) => orm.transaction((tx) => work(tx, sql))";
/** A commit runs the query of this cursor, which fails with that text. So does a statement outside of a transaction. */
const GUARD = "DECLARE onceward CURSOR WITH HOLD FOR SELECT current_setting('only the receipt may commit, and its sql must use the transaction')";
/** It fails if the work has ended the transaction. */
const UNGUARD = "CLOSE onceward";

/** @type {WeakMap<object, OpenTransaction>} By what the work gets. */
export const openTransactions = shared("openTransactions", new WeakMap());

export class OpenTransaction {
  /** @type {Set<string>} The accounts of the events that it has inserted. */
  recipients = new Set();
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

  #schema;

  /**
   * @param {Source} database
   * @param {string} [schema]
   */
  constructor(database, schema) {
    this.database = database;
    this.#schema = schema;
  }

  get isOpen() {
    return this.#send !== undefined;
  }

  /**
   * Begins, and runs the statements. A pool needs one round trip for all of that.
   * @param {Statement[]} statements
   * @returns {Promise<any[][]>} The rows of each statement.
   */
  async begin(statements) {
    if (typeof this.database === "function") return await this.#enter(this.database).then(() => this.#runEach(statements));
    this.pooled = new Pooled(this.database, statements.map(([statement, values]) => withValues(statement, values)));
    await this.#enter(this.pooled.transact);
    return this.pooled.opened;
  }

  /**
   * Like `begin`, for work. Until `commitGuarded`, nobody can commit.
   * @param {Statement[]} statements
   * @returns {Promise<any[][]>}
   */
  async beginGuarded(statements) {
    const [, ...rows] = await this.begin([[GUARD], ...statements]);
    await this.#probe?.();
    openTransactions.set(this.binding, this);
    return rows;
  }

  /** @param {Statement[]} statements */
  async #runEach(statements) {
    const results = [];
    for (const statement of statements) results.push(await this.rows(...statement));
    return results;
  }

  /**
   * @param {Transact<any>} transact
   * @returns {Promise<void>}
   */
  #enter(transact) {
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
   * @param {unknown[]} [values]
   * @returns {Promise<any[]>} The rows of a SELECT, and none for another statement.
   */
  async rows(statement, values = []) {
    if (this.#send === undefined) throw new Error(`the transaction has ended before its receipt: leave its end to the receipt. ${ADVICE}`);
    const columns = COLUMNS.get(statement);
    const rows = await this.#send(columns, ...asTemplate(inSchema(statement, this.#schema), values));
    if (!columns) return [];
    if (!Array.isArray(rows)) throw new TypeError(ADVICE);
    return rows;
  }

  /** @type {(statement: string, values: unknown[]) => Promise<any[]>} Like the work's own statements, it can't follow the last one. */
  rowsOfWork = async (statement, values) => (this.pooled ? (await this.binding.query(statement, values)).rows : await this.rows(statement, values));

  /**
   * Runs a last statement, and commits.
   * @param {Statement | undefined} last
   * @param {() => void} onCommit It is called before COMMIT is sent.
   */
  async commitGuarded(last, onCommit) {
    if (this.pooled) this.pooled.isBound = false;
    if (last) await this.rows(...last);
    if (this.pooled && this.isOpen) this.pooled.closing = [UNGUARD];
    else await this.rows(UNGUARD);
    onCommit();
    await this.commit();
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

/** If the database loses such a commit, the next sweep repeats it. A frozen process must not keep the rows of events locked. */
const ASIDE = /** @type {Statement[]} */ ([["SET TRANSACTION ISOLATION LEVEL READ COMMITTED"], ["SET LOCAL synchronous_commit = off"], ["SET LOCAL idle_in_transaction_session_timeout = 5000"]]);

/**
 * Commits one statement by itself. It makes no serializable transaction of the application fail.
 * @param {Omit<Table, "nodes">} table
 * @param {string} statement
 * @param {unknown[]} [values]
 * @param {{ keepsLevel?: boolean }} [options]
 * @returns {Promise<any[]>}
 */
export async function runAlone(table, statement, values, { keepsLevel } = {}) {
  const transaction = new OpenTransaction(table.database, table.schema);
  try {
    await transaction.begin(keepsLevel ? [] : ASIDE);
    const rows = await transaction.rows(statement, values);
    await transaction.commit();
    return rows;
  } catch (error) {
    await transaction.rollback();
    // The application's function has run a query, which settles the level.
    if (!keepsLevel && stateOf(error) === "25001") return await runAlone(table, statement, values, { keepsLevel: true });
    throw error;
  }
}
