// The receipt of one attempt. The database decides whether the work is done, and the cluster is told afterwards.

import { notKept } from "../attempts.js";
import { isConflict } from "./errors.js";
import { LOOK_UP, READ, TAKE, TAKE_LOCK } from "./table.js";
import { Work } from "./work.js";

/** @import { HeldKey, Stored } from "../attempts.js" */
/** @import { Message } from "../messages.js" */
/** @import { Table } from "./transaction.js" */

/** @returns {() => number} The milliseconds since this call. One clock can be set back, and the other stops in a suspension. */
export function stopwatch() {
  const [steady, wall] = [performance.now(), Date.now()];
  return () => Math.max(performance.now() - steady, Date.now() - wall);
}

/** @type {(key: string) => string} The cluster takes a key in quotes for the same as without them. */
const bare = (key) => (key.startsWith('"') ? key.slice(1, -1).replace(/\\(.)/g, "$1") : key);

export class Receipt extends Work {
  #held;
  #options;
  #names;
  #row;
  #ageMs;
  /** @type {"new" | "taken"} Whether the row is yet to be inserted. */
  #kind = "taken";

  /**
   * @param {Table} table
   * @param {HeldKey} held
   * @param {string} scope
   * @param {{ fingerprint: string, lease_ms: number, ttl_ms: number }} options
   * @param {() => number} ageMs The time since before the key was begun.
   */
  constructor(table, held, scope, options, ageMs) {
    super(table);
    this.#held = held;
    this.#options = options;
    this.#names = [scope, held.names.account, bare(held.names.key)];
    this.#row = [...this.#names, options.fingerprint, Math.ceil(options.ttl_ms / 1_000)];
    this.#ageMs = ageMs;
  }

  /**
   * The attempt has ended unless nothing is found. Then the work is to be done, in the open transaction.
   * @returns {Promise<Stored | "fingerprint_mismatch" | "in_progress" | undefined>}
   */
  async open() {
    const { fingerprint, lease_ms: leaseMs } = this.#options;
    let found;
    try {
      const taken = await this.#take();
      if (taken) this.identify(taken);
      // While this process slept, another may have done the work, and its receipt may have been swept.
      if (taken && (this.#ageMs() < leaseMs || (await this.#held.confirm(leaseMs)))) return undefined;
      if (!taken) [found] = await this.transaction.rows(READ, this.#names);
    } catch (error) {
      await this.discard();
      if (isConflict(error)) return "in_progress";
      throw error;
    }
    if (found?.fingerprint !== fingerprint) {
      await this.discard();
      return found ? "fingerprint_mismatch" : "in_progress";
    }
    await this.transaction.rollback();
    const response = JSON.parse(found.response);
    await this.complete(response);
    return response;
  }

  /** @returns {Promise<{ id: string, location: string } | undefined>} It is missing if the key has a receipt, or another attempt. */
  async #take() {
    const { transaction } = this;
    // This response stays only if the work gets a commit past the guard.
    const row = [...this.#row, JSON.stringify(notKept(500))];
    if (typeof transaction.database === "function") return (await transaction.beginGuarded([[TAKE, row]]))[0][0];
    // Under READ COMMITTED, a look-up behind the lock sees every receipt, so the row is written only once.
    const [[lock], [found]] = await transaction.beginGuarded([[TAKE_LOCK, this.#names], [LOOK_UP, this.#names]]);
    if (lock.isolation !== "read committed") return (await transaction.rows(TAKE, row))[0];
    this.#kind = "new";
    return lock.taken && !found ? lock : undefined;
  }

  /**
   * If it throws, the attempt has ended. Otherwise `complete` must follow.
   * @param {Stored} response
   * @param {Message[]} messages
   */
  async commit(response, messages) {
    await super.commit(response, messages, { kind: this.#kind, row: [...this.#row, JSON.stringify(response)] });
  }

  /** Rolls back and frees the key. A retry asks the database whether the work is done. */
  async discard() {
    await super.discard();
    await this.#held.abandon();
  }

  /**
   * Tells the cluster. If that fails, a retry finds the response in the receipt.
   * @param {Stored} response
   * @returns {Promise<boolean>} It is false if the cluster has refused the response.
   */
  complete(response) {
    return this.#held.complete(response, []).catch(() => true);
  }
}
