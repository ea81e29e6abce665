// Transactions on a pool of node-pg, in the form in which ORMs offer theirs.

import { shared } from "../copies.js";
import { isConflict } from "./errors.js";

/** @import { Database, Sql, Transact, Transaction } from "../../index.js" */

const OF_TRANSACTION = /^\s*(begin|start\s+transaction|commit|end|abort|rollback(?!\s+((work|transaction)\s+)?to\b))\b/i;
/** Without a listener, a connection that breaks would end the process. The next query reports it. */
const ignore = () => {};

/** @type {WeakSet<object>} The connections that a `Pooled` has. If the app still uses one, it has released it before. */
export const borrowed = shared("borrowed", new WeakSet());

/** @param {boolean} isOpen */
export function checkOpen(isOpen) {
  if (!isOpen) throw new Error("onceward: this transaction has ended; await all queries before you answer");
}

/** @type {(statement: string | { text: string }, isBound: boolean) => void} */
export function checkStatement(statement, isBound) {
  checkOpen(isBound);
  checkWithin(statement);
}

/** @param {string | { text: string }} statement It must neither begin nor end a transaction. */
export function checkWithin(statement) {
  if (OF_TRANSACTION.test(typeof statement === "string" ? statement : statement?.text)) {
    throw new Error("onceward: the receipt begins and ends this transaction; use a SAVEPOINT within it");
  }
}

/** A transaction on a pool. The work can neither end it, nor use its connection after that is back in the pool. */
export class Pooled {
  /** Whether a statement of the work has met another transaction. */
  hasConflict = false;
  isUsed = false;
  isBound = true;
  /** @type {any[][]} The rows of each statement that was sent with BEGIN. */
  opened = [];
  /** @type {string[]} These statements are sent with COMMIT. */
  closing = [];
  #pool;
  #opening;

  /**
   * @param {Database} pool
   * @param {string[]} opening These statements are sent with BEGIN.
   */
  constructor(pool, opening) {
    this.#pool = pool;
    this.#opening = opening;
  }

  /** @param {Parameters<Transact<Transaction>>[0]} work */
  transact = async (work) => {
    const client = (await this.#pool.connect()).on("error", ignore);
    /** @type {Sql} */
    const sql = async (parts, ...values) => (await client.query(parts.reduce((text, part, at) => `${text}$${at}${part}`), values)).rows;
    let isReusable = true;
    borrowed.add(client);
    try {
      const results = await client.query(["BEGIN", ...this.#opening].join("; "));
      this.opened = [results].flat().slice(1).map(({ rows }) => rows);
      await work(this.#bind(client), sql);
      await client.query([...this.closing, "COMMIT"].join("; "));
    } catch (error) {
      await client.query("ROLLBACK").catch(() => (isReusable = false));
      throw error;
    } finally {
      borrowed.delete(client);
      if (isReusable) client.off("error", ignore);
      // Closing the connection also rolls back.
      client.release(!isReusable);
    }
  };

  /**
   * @param {any} client
   * @returns {Transaction}
   */
  #bind(client) {
    /** @type {Transaction["query"]} */
    const query = async (statement, values) => {
      checkStatement(statement, this.isBound);
      this.isUsed = true;
      try {
        return await client.query(statement, values);
      } catch (error) {
        this.hasConflict ||= isConflict(error);
        throw error;
      }
    };
    return { query };
  }
}
