// The receipt of one attempt. The database decides whether the work is done, and the cluster is told afterwards.
//
// A caller calls `open`, does the work, and calls `commit`. On every other way out, it calls `discard`.

import { isFenced, notKept } from "../attempts.js";
import { Refused } from "../errors.js";
import { rareLog } from "../log.js";
import { isConflict, stateOf, withAdvice } from "./errors.js";
import { markOf, markSent } from "./marks.js";
import { keepSwept } from "./sweeper.js";
import { OUTCOME, READ, STORE, TAKE } from "./table.js";
import { runAlone, OpenTransaction } from "./transaction.js";

/** @import { HeldKey, Stored } from "../attempts.js" */
/** @import { Message } from "../messages.js" */
/** @import { Nodes } from "../nodes.js" */
/** @import { Source } from "./transaction.js" */

const POOL_ADVICE = "Write with that transaction. With an ORM, let database be a function: (work) => orm.transaction((tx) => work(tx, sql))";
const ORM_ADVICE = "Write with that transaction instead of the ORM's usual client";
const logUnused = rareLog("warn");

/** @returns {() => number} The milliseconds since this call. One clock can be set back, and the other stops in a suspension. */
export function stopwatch() {
  const [steady, wall] = [performance.now(), Date.now()];
  return () => Math.max(performance.now() - steady, Date.now() - wall);
}

/** @type {(key: string) => string} The cluster takes a key in quotes for the same as without them. */
const bare = (key) => (key.startsWith('"') ? key.slice(1, -1).replace(/\\(.)/g, "$1") : key);

export class Receipt {
  transaction = new OpenTransaction();
  /** Whether the work has asked for the transaction. */
  isRequested = false;
  #isCommitting = false;
  #transactionId = "";
  #nodes;
  #database;
  #held;
  #options;
  #names;
  #row;

  /**
   * @param {Nodes} nodes
   * @param {Source} database
   * @param {HeldKey} held
   * @param {string} scope
   * @param {{ fingerprint: string, lease_ms: number, ttl_ms: number }} options
   */
  constructor(nodes, database, held, scope, options) {
    this.#nodes = nodes;
    this.#database = database;
    this.#held = held;
    this.#options = options;
    this.#names = [scope, held.names.account, bare(held.names.key)];
    this.#row = [...this.#names, options.fingerprint, Math.ceil(options.ttl_ms / 1_000)];
  }

  /** An ORM doesn't report its queries, so its transaction counts as used once the work has asked for it. */
  get isUsed() {
    return this.transaction.pooled?.isUsed ?? this.isRequested;
  }

  /** @param {string} finding It says which work has not used the transaction. */
  warnIfUnused(finding) {
    if (!this.isUsed) logUnused(`${finding}. That is harmless if it wrote nothing, but a retry can repeat other writes. ${this.transaction.pooled ? POOL_ADVICE : ORM_ADVICE}`);
  }

  /**
   * The attempt has ended unless nothing is found. Then the work is to be done, in the open transaction.
   * @param {() => number} ageMs The time since before the key was begun.
   * @returns {Promise<Stored | "fingerprint_mismatch" | "in_progress" | undefined>}
   */
  async open(ageMs) {
    const [{ transaction }, { fingerprint, lease_ms: leaseMs }] = [this, this.#options];
    let found;
    try {
      await transaction.begin(this.#database);
      await transaction.guard();
      // This response stays only if the work gets a commit past the guard.
      const [taken] = await transaction.rows(TAKE, [...this.#row, JSON.stringify(notKept(500)), null]);
      this.#transactionId = taken?.id;
      if (taken) keepSwept(this.#nodes, this.#database, taken.location);
      // While this process slept, another may have done the work, and its receipt may have been swept.
      if (taken && (ageMs() < leaseMs || (await this.#held.confirm(leaseMs)))) return undefined;
      if (!taken) [found] = await transaction.rows(READ, this.#names);
    } catch (error) {
      await this.discard();
      if (isConflict(error)) return "in_progress";
      throw error;
    }
    if (found?.fingerprint !== fingerprint) {
      await this.discard();
      return found ? "fingerprint_mismatch" : "in_progress";
    }
    await transaction.rollback();
    const response = JSON.parse(found.response);
    await this.#complete(response, found.unsent);
    return response;
  }

  /**
   * Ends the attempt, also if it throws. Returns false if the cluster has refused the response.
   * @param {Stored} response
   * @param {Message[]} messages
   * @returns {Promise<boolean>}
   */
  async commit(response, messages) {
    // The ids are random, because a key may be used again after its expiry.
    const unsent = messages.length > 0 ? JSON.stringify(messages.map((message) => ({ ...message, eventId: crypto.randomUUID() }))) : null;
    try {
      await this.transaction.unbind();
      await this.transaction.rows(STORE, [...this.#row, JSON.stringify(response), unsent]);
      this.#isCommitting = true;
      await this.transaction.commit();
      if (!this.transaction.pooled) await this.#confirmCommit();
    } catch (error) {
      await this.discard();
      throw withAdvice(error);
    }
    return await this.#complete(response, unsent);
  }

  /** After a failed query that the work has not awaited, COMMIT rolls back, and ORMs don't report that. So this checks the transaction's status. */
  async #confirmCommit() {
    // If this query fails, the ORM's report of a commit is trusted.
    const [outcome] = await runAlone(this.#database, OUTCOME, [this.#transactionId], { keepsLevel: true }).catch(() => []);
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

  /** Rolls back and frees the key. A retry asks the database whether the work is done. */
  async discard() {
    await this.transaction.rollback();
    await this.#held.abandon();
  }

  /**
   * @param {Stored} response
   * @param {string | null} unsent
   * @returns {Promise<boolean>}
   */
  async #complete(response, unsent) {
    /** @type {Message[]} */
    const messages = JSON.parse(unsent ?? "[]");
    try {
      const { isKept, refused } = await this.#held.complete(response, messages).catch(async (error) => {
        if (!(error instanceof Refused) || isFenced(error) || messages.length === 0) throw error;
        console.error(`onceward: the events of the idempotency key ${JSON.stringify(this.#held.names.key)} stay in its receipt: ${error.message}`);
        return { ...(await this.#held.complete(response, [])), refused: messages };
      });
      if (unsent && refused.length < messages.length) await markSent(this.#database, markOf(this.#names, unsent, refused));
      return isKept;
    } catch {
      // A retry finds the response in the receipt, and the sweep finds the events.
      return true;
    }
  }
}
