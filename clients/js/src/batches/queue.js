// A queue of a client's calls of one kind. A lone call is sent at once, and those that arrive meanwhile form the next batch.

import { clearTimeout, performance, setTimeout } from "#clock";
import { Batch } from "./batch.js";

/** @import { NodeResponse } from "../response.js" */
/** @import { Call, Nodes } from "../nodes.js" */
/** @import { Node } from "../transport/node.js" */
/** @import { BatchRoute } from "./routes.js" */

/**
 * @typedef {object} SendOptions
 * @property {number} timeoutMs How long to wait for each node.
 * @property {number} queueMs A call that has waited longer is not sent any more.
 * @property {boolean} triesAllNodes Whether a failed call fails over to the other nodes. Otherwise the caller retries.
 */

/**
 * The outcome of a call without a final response. It is an outage only if no node responds at all.
 * @typedef {{ isOutage: boolean, reason: string, cause?: unknown, response?: NodeResponse, tried?: Node[] }} Undecided
 */

/**
 * @typedef {object} Entry
 * @property {Call} call
 * @property {SendOptions} options
 * @property {number} expiresAt
 * @property {boolean} isAlone Whether it must not be part of a batch.
 * @property {NodeResponse | undefined} response The latest response that is not final. One with results takes precedence.
 * @property {number} rejectedTry The number of the last try that certainly had no effect.
 * @property {((outcome: NodeResponse | Undecided) => void) | undefined} resolve It is missing once the call has its outcome.
 */

/** How many calls may be without an outcome. Further ones are refused. */
const OPEN_MAX = 10_000;
/** The largest batch that a node takes. Some bytes are left for the envelope. */
const BATCH_CALLS_MAX = 1_000;
const BATCH_BYTES_MAX = (1 << 20) - 100;
/** What a batch adds to the body of each call. */
const WRAPPING_BYTES_MAX = 16;
/** New calls wait for the response to the latest batch, but at most this long times the number of batches in flight. */
const HOLD_MS = 3;
/** How long batches stay small after a node or a proxy has refused one. */
const SHRUNK_MS = 60_000;

export class CallQueue {
  #nodes;
  /** @type {Map<number, Entry[]>} The waiting calls, in one queue for each set of options. Only calls of the same queue can share a batch. */
  #queues = new Map();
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
   * @param {SendOptions} options
   * @returns {Promise<NodeResponse | Undecided>}
   */
  add(call, options) {
    return new Promise((resolve) => {
      if (this.#open >= OPEN_MAX) return resolve({ isOutage: false, reason: `${OPEN_MAX} calls are waiting already` });
      this.#open++;
      // The flush gets the same time, so that a call which waits for no other is sent even if the process stalls here.
      const now = performance.now();
      this.#queueFor(options).push({ call, options, expiresAt: now + options.queueMs, isAlone: false, response: undefined, rejectedTry: 0, resolve });
      if (this.#holding === undefined) this.#flush(now);
      else this.#holdTimer ??= setTimeout(() => this.release(this.#holding), HOLD_MS * this.#inFlight);
    });
  }

  /**
   * @param {Entry} entry
   * @param {NodeResponse | Undecided} outcome
   */
  settle(entry, outcome) {
    if (entry.resolve === undefined) return;
    entry.resolve(outcome);
    entry.resolve = undefined;
    this.#open--;
  }

  /**
   * Puts the calls of a batch back at the front of their queue.
   * @param {Entry[]} entries
   */
  putBack(entries) {
    this.#queueFor(entries[0].options).unshift(...entries);
    this.#flush();
  }

  /** @param {number} callsMax */
  shrink(callsMax) {
    this.#shrunk = { callsMax: Math.min(callsMax, this.#callsMax()), until: performance.now() + SHRUNK_MS };
  }

  /** @param {Batch | undefined} batch The batch that has got its response. Calls that have waited for it are sent. */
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
   * @param {SendOptions} options
   * @returns {Entry[]}
   */
  #queueFor({ timeoutMs, triesAllNodes }) {
    const name = triesAllNodes ? timeoutMs : -timeoutMs;
    let queue = this.#queues.get(name);
    if (queue === undefined) this.#queues.set(name, (queue = []));
    return queue;
  }

  /** @returns {number} */
  #callsMax() {
    return performance.now() < this.#shrunk.until ? this.#shrunk.callsMax : BATCH_CALLS_MAX;
  }

  /** @param {number} [now] Calls that have expired by then are not sent. */
  #flush(now = performance.now()) {
    clearTimeout(this.#holdTimer);
    this.#holding = this.#holdTimer = undefined;
    if (this.#queues.size === 0) return;
    const callsMax = this.#callsMax();
    let latest;
    // A queue that isn't empty yet goes to the end of the map, so the queues take turns.
    for (const [name, queue] of this.#queues) {
      if (this.#inFlight >= this.route.inFlightMax) return;
      const entries = this.#take(queue, callsMax, now);
      this.#queues.delete(name);
      if (queue.length > 0) this.#queues.set(name, queue);
      if (entries.length > 0) {
        this.#inFlight++;
        latest = new Batch(this.#nodes, this, entries);
      }
    }
    // Without batches, waiting gains nothing.
    if (callsMax > 1) this.#holding = latest;
  }

  /**
   * Takes the calls of one batch from the front of a queue.
   * @param {Entry[]} queue
   * @param {number} callsMax
   * @param {number} now
   * @returns {Entry[]}
   */
  #take(queue, callsMax, now) {
    /** @type {Entry[]} */
    const entries = [];
    let [taken, bytes] = [0, 0];
    for (const entry of queue) {
      // A character of a string has at most three bytes in UTF-8.
      bytes += 3 * entry.call.body.length + WRAPPING_BYTES_MAX;
      if (entries.length > 0 && (entries.length >= callsMax || bytes > BATCH_BYTES_MAX || entry.isAlone || entries[0].isAlone)) break;
      taken++;
      if (entry.expiresAt > now) entries.push(entry);
      else this.settle(entry, { isOutage: false, reason: "the call has waited too long behind others" });
    }
    queue.splice(0, taken);
    return entries;
  }
}
