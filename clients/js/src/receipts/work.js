// The transaction of a handler, which is committed with its events. receipt.js adds the receipt of a key.
//
// A caller calls `open`, does the work, and calls `commit`. On every other way out, it calls `discard`.

import { rareLog } from "../log.js";
import { sleep } from "../retries.js";
import { rowOf } from "./events.js";
import { stateOf, withAdvice } from "./errors.js";
import { sendEvents } from "./sending.js";
import { IS_SERVERLESS, keepSwept } from "./sweeper.js";
import { IDENTIFY, OUTCOME, store } from "./table.js";
import { OpenTransaction, runAlone } from "./transaction.js";

/** @import { Stored } from "../attempts.js" */
/** @import { Message } from "../messages.js" */
/** @import { Sender } from "./sender.js" */
/** @import { Statement, Table } from "./transaction.js" */

const POOL_ADVICE = "Write with that transaction. With an ORM, let database be a function: (work) => orm.transaction((tx) => work(tx, sql))";
const ORM_ADVICE = "Write with that transaction instead of the ORM's usual client";
/** How long a serverless request without a key waits for its events, because it needs no cluster. */
const KEYLESS_WAIT_MAX_MS = 500;
const logUnused = rareLog("warn");

export class Work {
  /** Whether the work has asked for the transaction. */
  isRequested = false;
  /** @type {Sender | undefined} It is missing where nothing may run after the response. */
  sender;
  /** @type {Sender | undefined} */
  #retrying;
  #isCommitting = false;
  #transactionId = "";

  /** @param {Table} table */
  constructor(table) {
    this.table = table;
    this.transaction = new OpenTransaction(table.database);
  }

  /** An ORM doesn't report its queries, so its transaction counts as used once the work has asked for it. */
  get isUsed() {
    return this.transaction.pooled?.isUsed ?? this.isRequested;
  }

  /** @param {string} finding It says which work has not used the transaction. */
  warnIfUnused(finding) {
    if (!this.isUsed) logUnused(`${finding}. That is harmless if it wrote nothing, but a retry can repeat other writes. ${this.transaction.pooled ? POOL_ADVICE : ORM_ADVICE}`);
  }

  /** @returns {Promise<unknown>} */
  async open() {
    try {
      const [[found]] = await this.transaction.beginGuarded([[IDENTIFY]]);
      return this.identify(found);
    } catch (error) {
      await this.discard();
      throw error;
    }
  }

  /** @param {{ id: string, location: string }} found The transaction and its table, as the database names them. */
  identify({ id, location }) {
    this.#transactionId = id;
    this.#retrying = keepSwept(this.table, location);
    this.sender = IS_SERVERLESS ? undefined : this.#retrying;
  }

  /**
   * Ends the transaction, also if it throws.
   * @param {Stored} _response
   * @param {Message[]} messages Each names its account.
   * @param {{ kind: "new" | "taken", row: unknown[] }} [receipt]
   * @returns {Promise<void>}
   */
  async commit(_response, messages, receipt) {
    const { transaction } = this;
    for (const { account } of messages) transaction.recipients.add(String(account));
    const values = [...(receipt?.row ?? []), ...messages.flatMap(rowOf)];
    /** @type {Statement | undefined} */
    const last = values.length > 0 ? [store(receipt?.kind, messages.length), [...values, this.#transactionId]] : undefined;
    try {
      await transaction.commitGuarded(last, () => (this.#isCommitting = true));
      if (!transaction.pooled) await this.#confirmCommit();
    } catch (error) {
      await this.discard();
      throw withAdvice(error);
    }
    if (transaction.recipients.size === 0) return;
    if (this.sender) return this.sender.noteCommit();
    const sending = Promise.all([...transaction.recipients].map((account) => sendEvents(this.table, { account }))).catch(() => this.#retrying?.noteCommit());
    await (receipt ? sending : Promise.race([sending, sleep(KEYLESS_WAIT_MAX_MS)]));
  }

  /** After a failed query that the work has not awaited, COMMIT rolls back, and ORMs don't report that. So this checks the transaction's status. */
  async #confirmCommit() {
    // If this query fails, the ORM's report of a commit is trusted.
    const [outcome] = await runAlone(this.table, OUTCOME, [this.#transactionId], { keepsLevel: true }).catch(() => []);
    if (outcome?.status !== "aborted") return;
    this.#isCommitting = false;
    throw new Error("the transaction was rolled back: await all queries before you answer, and let database pass its errors on");
  }

  /**
   * Whether the database may have committed although `commit` has thrown this: the connection was lost or ended.
   * @param {any} error
   * @returns {boolean}
   */
  mayBeCommitted(error) {
    return this.#isCommitting && /^(08|57|$)/.test(stateOf(error) ?? "");
  }

  async discard() {
    await this.transaction.rollback();
  }
}
