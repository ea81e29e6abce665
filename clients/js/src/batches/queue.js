// A queue of a client's calls of one kind. A lone call is sent at once, and those that arrive meanwhile ride in the next batch.

import { clearTimeout, performance, setTimeout } from "#clock";
import { Batch } from "./batch.js";

/** @import { Answer } from "../answer.js" */
/** @import { Call, Nodes } from "../nodes.js" */
/** @import { Node } from "../transport/node.js" */
/** @import { BatchRoute } from "./routes.js" */

/**
 * @typedef {object} Terms
 * @property {number} timeoutMs How long to wait for each node.
 * @property {number} queueMs A call that has waited longer is not sent any more.
 * @property {boolean} asksAll Whether one node is asked after the other. Otherwise the caller retries.
 */

/**
 * No node has decided a call. It is an outage only if none of them answers at all. `answer` is not final.
 * @typedef {{ isOutage: boolean, reason: string, cause?: unknown, answer?: Answer, tried?: Node[] }} Undecided
 */

/**
 * @typedef {object} Entry
 * @property {Call} call
 * @property {Terms} terms
 * @property {number} expiresAt
 * @property {boolean} isAlone Whether it must not be part of a batch.
 * @property {Answer | undefined} answer Of the responses that are not final, the one that tells most.
 * @property {number} turnedAwayAt The number of the last try that certainly had no effect.
 * @property {((outcome: Answer | Undecided) => void) | undefined} resolve It is missing once the call has its outcome.
 */

/** How many calls may be without an outcome. Further ones are refused. */
const OPEN_MAX = 10_000;
/** The largest batch that a node takes. Some bytes are left for the envelope. */
const BATCH_CALLS_MAX = 1_000;
const BATCH_BYTES_MAX = (1 << 20) - 100;
/** What a batch adds to the body of each call. */
const WRAPPING_BYTES_MAX = 16;
/** How long calls wait for the response to the latest batch, for each batch in flight. */
const HOLD_MS = 3;
/** How long batches stay small after a node or a proxy has refused one. */
const SHRUNK_MS = 60_000;

export class CallQueue {
  #nodes;
  /** @type {Map<number, Entry[]>} The waiting calls. Those of one lane have the same terms, and can share a batch. */
  #lanes = new Map();
  #open = 0;
  #inFlight = 0;
  /** @type {Batch | undefined} The latest batch, while new calls wait for it. */
  #holding;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #holdTimer;
  #shrunk = { callsMax: BATCH_CALLS_MAX, until: 0 };

  /**
   * @param {Nodes} nodes
   * @param {BatchRoute} route
   */
  constructor(nodes, route) {
    this.route = route;
    this.#nodes = nodes;
  }

  /**
   * Each call has a promise of its own, so its caller goes on in its own asynchronous context.
   * @param {Call} call
   * @param {Terms} terms
   * @returns {Promise<Answer | Undecided>}
   */
  add(call, terms) {
    return new Promise((resolve) => {
      if (this.#open >= OPEN_MAX) return resolve({ isOutage: false, reason: `${OPEN_MAX} calls are waiting already` });
      this.#open++;
      // The flush gets the same time, so that a call which waits for no other is sent even if the process stalls here.
      const now = performance.now();
      this.#laneOf(terms).push({ call, terms, expiresAt: now + terms.queueMs, isAlone: false, answer: undefined, turnedAwayAt: 0, resolve });
      if (this.#holding === undefined) this.#flush(now);
      else this.#holdTimer ??= setTimeout(() => this.release(this.#holding), HOLD_MS * this.#inFlight);
    });
  }

  /**
   * @param {Entry} entry
   * @param {Answer | Undecided} outcome
   */
  settle(entry, outcome) {
    if (entry.resolve === undefined) return;
    entry.resolve(outcome);
    entry.resolve = undefined;
    this.#open--;
  }

  /**
   * Puts calls of one lane back at its front.
   * @param {Entry[]} entries
   */
  putBack(entries) {
    this.#laneOf(entries[0].terms).unshift(...entries);
    this.#flush();
  }

  /** @param {number} callsMax */
  shrink(callsMax) {
    this.#shrunk = { callsMax: Math.min(callsMax, this.#callsMax()), until: performance.now() + SHRUNK_MS };
  }

  /** @param {Batch | undefined} batch New calls wait for it no longer. */
  release(batch) {
    if (this.#holding !== undefined && this.#holding !== batch) return;
    this.#flush();
  }

  /** @param {Batch} batch */
  onEnd(batch) {
    this.#inFlight--;
    this.release(batch);
  }

  /**
   * @param {Terms} terms
   * @returns {Entry[]}
   */
  #laneOf({ timeoutMs, asksAll }) {
    const name = asksAll ? timeoutMs : -timeoutMs;
    let lane = this.#lanes.get(name);
    if (lane === undefined) this.#lanes.set(name, (lane = []));
    return lane;
  }

  /** @returns {number} */
  #callsMax() {
    return performance.now() < this.#shrunk.until ? this.#shrunk.callsMax : BATCH_CALLS_MAX;
  }

  /** @param {number} [now] Calls that have expired by then are not sent. */
  #flush(now = performance.now()) {
    clearTimeout(this.#holdTimer);
    this.#holding = this.#holdTimer = undefined;
    if (this.#lanes.size === 0) return;
    const callsMax = this.#callsMax();
    let latest;
    // A lane that isn't empty yet goes to the end of the map, so the lanes take turns.
    for (const [name, lane] of this.#lanes) {
      if (this.#inFlight >= this.route.inFlightMax) return;
      const entries = this.#take(lane, callsMax, now);
      this.#lanes.delete(name);
      if (lane.length > 0) this.#lanes.set(name, lane);
      if (entries.length > 0) {
        this.#inFlight++;
        latest = new Batch(this.#nodes, this, entries);
      }
    }
    // Without batches, waiting gains nothing.
    if (callsMax > 1) this.#holding = latest;
  }

  /**
   * Takes the calls of one batch from the front of a lane.
   * @param {Entry[]} lane
   * @param {number} callsMax
   * @param {number} now
   * @returns {Entry[]}
   */
  #take(lane, callsMax, now) {
    /** @type {Entry[]} */
    const entries = [];
    let [taken, bytes] = [0, 0];
    for (const entry of lane) {
      // A character of a string has at most three bytes in UTF-8.
      bytes += 3 * entry.call.body.length + WRAPPING_BYTES_MAX;
      if (entries.length > 0 && (entries.length >= callsMax || bytes > BATCH_BYTES_MAX || entry.isAlone || entries[0].isAlone)) break;
      taken++;
      if (entry.expiresAt > now) entries.push(entry);
      else this.settle(entry, { isOutage: false, reason: "the call has waited too long behind others" });
    }
    lane.splice(0, taken);
    return entries;
  }
}
