// The completions, abandons, settlements and refunds that no node has confirmed. They are retried while the process lives.
//
// A few senders take them in turn, so a long outage adds no traffic.

import { clearTimeout, performance, setTimeout } from "#clock";
import { inThisContext, onExit, sharesIo } from "#runtime";
import { shared } from "./copies.js";
import { Unavailable } from "./errors.js";
import { sleep } from "./retries.js";

/** @template T @typedef {(deadlineMs: number, signal: AbortSignal) => Promise<T>} Step It is called again if it throws `Unavailable`. */
/** @typedef {{ step: Step<unknown>, describe: () => string, stop: AbortController }} Entry */

const SENDERS_MAX = 16;
/** This many certain entries may wait, and as many doubtful ones. */
const WAITING_MAX = 10_000;
/** How long an entry is tried before the next one gets its turn, and the pause in between. */
const TURN_MS = 10_000;
const PAUSE_MS = 1_000;
const POLL_MS = 10;
/** A process with nothing else to do stays alive this long after the last entry. */
const KEEP_ALIVE_MS = 60_000;
const ENDED = "the client has ended before a node confirmed it";

/** @type {{ backlogs: Set<Backlog>, turns: Set<Promise<unknown>>, pause?: Promise<void>, watchesExit?: boolean }} The backlogs with entries, and the turns in flight. */
const all = shared("backlogs", { backlogs: new Set(), turns: new Set() });

/** @type {(what: string, why: unknown) => void} */
export const logUnstored = (what, why) => console.error(`onceward: not stored: ${what}: ${why}`);

/** A call in flight keeps the process alive. So all senders pause at the same time, or a script might never end. */
function pauseTogether() {
  return (all.pause ??= Promise.allSettled(all.turns)
    .then(() => new Promise((resolve) => void setTimeout(resolve, PAUSE_MS).unref?.()))
    .then(() => (all.pause = undefined)));
}

/** That of one client. */
export class Backlog {
  /** @type {Set<Entry>} The entries that wait or are being sent. */
  #open = new Set();
  /** @type {Entry[]} */
  #certain = [];
  /** @type {Entry[]} */
  #doubtful = [];
  #senders = 0;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #keepAlive;

  get isEmpty() {
    return this.#open.size === 0;
  }

  /**
   * Runs a step. If no node confirms it in time, this throws `Unavailable`, and the step goes on in the background.
   * @template T
   * @param {Step<T>} step
   * @param {() => string} describe
   * @param {number} deadlineMs
   * @returns {Promise<T>}
   */
  async persist(step, describe, deadlineMs) {
    const entry = this.#openEntry(step, describe);
    try {
      const result = await step(deadlineMs, entry.stop.signal);
      this.#end(entry);
      return result;
    } catch (error) {
      if (!(error instanceof Unavailable)) this.#end(entry);
      else if (this.#certain.length >= WAITING_MAX) this.#end(entry, "too many results wait for the cluster");
      else if (this.#open.has(entry)) this.#enqueue(entry, this.#certain);
      throw error;
    }
  }

  /**
   * For a step that undoes a call which may never have arrived. An outage causes many, so they wait for the others.
   * @param {Step<unknown>} step
   * @param {() => string} describe
   */
  addDoubtful(step, describe) {
    if (this.#doubtful.length < WAITING_MAX) this.#enqueue(this.#openEntry(step, describe), this.#doubtful);
  }

  /** @param {number} end Waits for the entries at most until then, and gives up the rest. */
  async finish(end) {
    while (!this.isEmpty && performance.now() < end) await sleep(POLL_MS);
    this.giveUp();
  }

  giveUp() {
    for (const entry of this.#open) {
      this.#end(entry, ENDED);
      entry.stop.abort(new Unavailable(ENDED));
    }
    this.#certain.length = this.#doubtful.length = 0;
  }

  /** @type {(step: Step<unknown>, describe: () => string) => Entry} */
  #openEntry(step, describe) {
    if (!all.watchesExit) onExit(() => all.backlogs.forEach((backlog) => backlog.giveUp()));
    all.watchesExit = true;
    const entry = { step, describe, stop: new AbortController() };
    if (sharesIo) all.backlogs.add(this);
    this.#open.add(entry);
    return entry;
  }

  /** @type {(entry: Entry, failure?: unknown) => void} */
  #end(entry, failure) {
    if (this.#open.delete(entry) && failure !== undefined) logUnstored(entry.describe(), failure);
    if (!this.isEmpty) return;
    all.backlogs.delete(this);
    clearTimeout(this.#keepAlive);
  }

  /** @type {(entry: Entry, queue: Entry[]) => void} */
  #enqueue(entry, queue) {
    // A sender has the trace of another request.
    const { step } = entry;
    entry.step = inThisContext((/** @type {number} */ deadlineMs) => step(deadlineMs, entry.stop.signal));
    queue.push(entry);
    clearTimeout(this.#keepAlive);
    if (sharesIo) this.#keepAlive = setTimeout(() => {}, KEEP_ALIVE_MS);
    if (this.#senders < SENDERS_MAX) void this.#sendAll();
  }

  async #sendAll() {
    this.#senders++;
    for (;;) {
      const queue = this.#certain.length > 0 ? this.#certain : this.#doubtful;
      const entry = queue.shift();
      if (entry === undefined) break;
      if (await this.#takeTurn(entry)) continue;
      await (sharesIo ? pauseTogether() : sleep(PAUSE_MS));
      if (this.#open.has(entry)) queue.push(entry);
    }
    this.#senders--;
  }

  /** @type {(entry: Entry) => Promise<boolean>} Returns whether the entry has ended. */
  async #takeTurn(entry) {
    const turn = entry.step(TURN_MS, entry.stop.signal);
    if (sharesIo) all.turns.add(turn);
    try {
      await turn;
      this.#end(entry);
    } catch (error) {
      if (!(error instanceof Unavailable)) this.#end(entry, error);
    }
    all.turns.delete(turn);
    return !this.#open.has(entry);
  }
}
