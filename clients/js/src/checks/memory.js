// The bounded memory of the fallback: the last result and the count of each key, for all clusters of the process.

import { performance } from "#clock";
import { shared } from "../copies.js";

/** @typedef {{ used: number, endsAt: number }} Count The tokens of one fixed window. */

/** How many results and counts there are at most, together. */
const ENTRIES_MAX = 50_000;
/** Entries are dropped this many at a time, because finding the first entry of a Map gets slow after many deletions. */
const DROPPED_AT_ONCE = 500;
/** How often all counts may be searched for those that have ended. */
const SWEEP_PAUSE_MS = 1_000;

/**
 * A map in the order of use. An entry near the end stays in place, because moving one key over and over slows a Map down.
 * @template T
 */
class Recent {
  /** @type {Map<string, { value: T, move: number }>} */
  entries = new Map();
  #moves = 0;

  /** @type {(name: string) => T | undefined} */
  get(name) {
    const value = this.entries.get(name)?.value;
    if (value !== undefined) this.set(name, value);
    return value;
  }

  /** @type {(name: string, value: T) => void} */
  set(name, value) {
    const entry = this.entries.get(name);
    if (entry && this.#moves - entry.move < DROPPED_AT_ONCE) return void (entry.value = value);
    if (entry) this.entries.delete(name);
    this.entries.set(name, { value, move: ++this.#moves });
  }

  dropOldest() {
    const size = this.entries.size - DROPPED_AT_ONCE;
    for (const name of this.entries.keys()) if (this.entries.delete(name) && this.entries.size <= size) return;
  }
}

class Memory {
  /** @type {Recent<string>} */
  #results = new Recent();
  /** @type {Recent<Count>} */
  #counts = new Recent();
  #sweptAt = -Infinity;

  /** @type {(name: string) => string | undefined} */
  recall(name) {
    return this.#results.get(name);
  }

  /** @type {(name: string, result: string) => void} It has no effect if running counts fill the memory. */
  remember(name, result) {
    if (this.#results.entries.has(name) || this.#makeRoom()) this.#results.set(name, result);
  }

  /** @type {(name: string, windowMs: number, now: number) => Count} Returns the running count, or begins one. */
  count(name, windowMs, now) {
    const known = this.#counts.get(name);
    if (known && now < known.endsAt) return known;
    if (!known && !this.#makeRoom()) this.#counts.dropOldest();
    const count = { used: 0, endsAt: now + windowMs };
    this.#counts.set(name, count);
    return count;
  }

  /** @param {string} name */
  clearCount(name) {
    this.#counts.entries.delete(name);
  }

  get #isFull() {
    return this.#results.entries.size + this.#counts.entries.size >= ENTRIES_MAX;
  }

  /** Drops counts that have ended, and then results. Returns whether there is room. */
  #makeRoom() {
    if (!this.#isFull) return true;
    const now = performance.now();
    if (now - this.#sweptAt >= SWEEP_PAUSE_MS) {
      this.#sweptAt = now;
      for (const [name, { value }] of this.#counts.entries) if (value.endsAt <= now) this.clearCount(name);
    }
    if (this.#isFull) this.#results.dropOldest();
    return !this.#isFull;
  }
}

export const memory = shared("memory", new Memory());
