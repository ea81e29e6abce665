// Decides when a process sends the events of a table, and completes the keys of its receipts.

import { clearTimeout, performance, setTimeout } from "#clock";
import { rareLog } from "../log.js";
import { sendEvents } from "./sending.js";

/** @import { Table } from "./transaction.js" */

/** The shortest time between two rounds, so that many events share one. Completions wait as long for each other. */
const ROUND_EVERY_MS = 50;
const RETRY_AFTER_MS = 1_000;
/** A commit that comes later than this after its INSERT is left to the sweep. */
const WATCH_MAX_MS = 240_000;
/** For this long after an INSERT, the process stays alive to send it. */
const ALIVE_MS = 250;
const logFailure = rareLog("warn");

/** @type {(table: Table) => boolean} Whether its pool is closed. */
export const hasEnded = ({ database }) => Boolean(Reflect.get(database, "ending"));

export class Sender {
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  /** @type {Promise<void> | undefined} */
  #round;
  #isDue = false;
  #hasFailed = false;
  #insertedAt = -Infinity;
  #pausedUntil = 0;
  /** @type {(() => Promise<unknown>)[]} */
  #waiting = [];
  /** @type {Promise<unknown>} */
  #completing = Promise.resolve();

  /** @param {Table} table */
  constructor(table) {
    this.table = table;
  }

  noteCommit() {
    if (this.#isDue) return;
    this.#isDue = true;
    this.#plan();
  }

  /** No library reports the commit of the caller's transaction, so the rounds go on, ever more rarely. */
  noteInsert() {
    this.#insertedAt = performance.now();
    this.noteCommit();
  }

  /** @param {() => Promise<unknown>} complete It is called soon, together with others. It must not reject. */
  completeSoon(complete) {
    if (this.#waiting.push(complete) === 1) setTimeout(() => this.#completeAll(), ROUND_EVERY_MS);
  }

  #completeAll() {
    return (this.#completing = Promise.all([this.#completing, ...this.#waiting.splice(0).map((complete) => complete())]).then(() => {}));
  }

  /** @returns {Promise<unknown> | undefined} Ends the rounds, after a last one if anything may be left. */
  close() {
    const mayHaveEvents = this.#isDue || this.#round || performance.now() - this.#insertedAt < WATCH_MAX_MS;
    [this.#isDue, this.#insertedAt, this.#pausedUntil] = [false, -Infinity, Infinity];
    clearTimeout(this.#timer);
    if (!mayHaveEvents && this.#waiting.length === 0) return undefined;
    return Promise.all([this.#completeAll(), mayHaveEvents && sendEvents(this.table).catch((error) => logFailure(`events are left to the next sweep: ${error}`))]);
  }

  #plan() {
    clearTimeout(this.#timer);
    const now = performance.now();
    const ageMs = now - this.#insertedAt;
    if (this.#round || this.#pausedUntil === Infinity || !(this.#isDue || ageMs < WATCH_MAX_MS)) return;
    this.#timer = setTimeout(() => (this.#round = this.#send()), Math.max(this.#isDue ? 0 : ageMs / 4, this.#pausedUntil - now));
    if (this.#hasFailed || !(this.#isDue || ageMs < ALIVE_MS)) this.#timer.unref();
  }

  async #send() {
    const began = performance.now();
    let pausedUntil = began + ROUND_EVERY_MS;
    [this.#isDue, this.#hasFailed] = [false, false];
    try {
      if ((await sendEvents(this.table, { givesWay: true })).hasGivenWay) {
        this.#isDue = true;
        pausedUntil = performance.now() + Math.min(Math.max(10 * (performance.now() - began), 200), 5_000);
      }
    } catch (error) {
      [this.#isDue, this.#hasFailed] = [true, true];
      pausedUntil = hasEnded(this.table) ? Infinity : performance.now() + RETRY_AFTER_MS;
      logFailure(`events are not sent yet, and stay in their table: ${error}`);
    }
    [this.#round, this.#pausedUntil] = [undefined, Math.max(this.#pausedUntil, pausedUntil)];
    this.#plan();
  }
}
