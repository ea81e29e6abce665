// The queue of a client's checks. A lone check is sent at once, and those that arrive meanwhile ride in the next batch.

import { clearTimeout, performance, setTimeout } from "#clock";
import { Batch } from "./batch.js";

/** @import { Answer } from "../answer.js" */
/** @import { Call, Nodes } from "../nodes.js" */

/**
 * @typedef {object} Terms
 * @property {number} timeoutMs How long to wait for each node.
 * @property {number} queueMs A check that has waited longer is not sent any more.
 * @property {boolean} asksAll Whether one node is asked after the other. Otherwise the caller retries.
 */

/**
 * No node has decided a check. It is an outage only if none of them answers at all. `answer` is a 5xx.
 * @typedef {{ isOutage: boolean, reason: string, answer?: Answer }} Undecided
 */

/**
 * @typedef {object} Check
 * @property {Call} call
 * @property {Terms} terms
 * @property {number} expiresAt
 * @property {boolean} isAlone Whether it must not be part of a batch.
 * @property {Answer | undefined} answer The 5xx that tells most.
 * @property {((outcome: Answer | Undecided) => void) | undefined} resolve It is missing once the check has its outcome.
 */

/** How many checks may be without an outcome. Further ones are refused. */
const OPEN_MAX = 10_000;
/** How many batches may be in flight. Each needs a connection. */
const IN_FLIGHT_MAX = 32;
/** The largest batch that a node takes. Some bytes are left for the envelope. */
const BATCH_CHECKS_MAX = 1_000;
const BATCH_BYTES_MAX = (1 << 20) - 100;
/** How long checks wait for the response to the latest batch, for each batch in flight. */
const HOLD_MS = 3;
/** How long batches stay small after a node or a proxy has refused one. */
const SHRUNK_MS = 60_000;

export class CheckQueue {
  #nodes;
  /** @type {Map<number, Check[]>} The waiting checks. Those of one lane have the same terms, and can share a batch. */
  #lanes = new Map();
  #open = 0;
  #inFlight = 0;
  /** @type {Batch | undefined} The latest batch, while new checks wait for it. */
  #holding;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #holdTimer;
  #shrunk = { checksMax: BATCH_CHECKS_MAX, until: 0 };

  /** @param {Nodes} nodes */
  constructor(nodes) {
    this.#nodes = nodes;
  }

  /**
   * Each check has a promise of its own, so its caller goes on in its own asynchronous context.
   * @param {Call} call
   * @param {Terms} terms
   * @returns {Promise<Answer | Undecided>}
   */
  add(call, terms) {
    return new Promise((resolve) => {
      if (this.#open >= OPEN_MAX) return resolve({ isOutage: false, reason: `${OPEN_MAX} checks are waiting already` });
      this.#open++;
      // The flush gets the same time, so that a check which waits for no other is sent even if the process stalls here.
      const now = performance.now();
      this.#laneOf(terms).push({ call, terms, expiresAt: now + terms.queueMs, isAlone: false, answer: undefined, resolve });
      if (this.#holding === undefined) this.#flush(now);
      else this.#holdTimer ??= setTimeout(() => this.release(this.#holding), HOLD_MS * this.#inFlight);
    });
  }

  /**
   * @param {Check} check
   * @param {Answer | Undecided} outcome
   */
  settle(check, outcome) {
    if (check.resolve === undefined) return;
    check.resolve(outcome);
    check.resolve = undefined;
    this.#open--;
  }

  /**
   * Puts checks of one lane back at its front.
   * @param {Check[]} checks
   */
  putBack(checks) {
    this.#laneOf(checks[0].terms).unshift(...checks);
    this.#flush();
  }

  /** @param {number} checksMax */
  shrink(checksMax) {
    this.#shrunk = { checksMax: Math.min(checksMax, this.#checksMax()), until: performance.now() + SHRUNK_MS };
  }

  /** @param {Batch | undefined} batch New checks wait for it no longer. */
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
   * @returns {Check[]}
   */
  #laneOf({ timeoutMs, asksAll }) {
    const name = asksAll ? timeoutMs : -timeoutMs;
    let lane = this.#lanes.get(name);
    if (lane === undefined) this.#lanes.set(name, (lane = []));
    return lane;
  }

  /** @returns {number} */
  #checksMax() {
    return performance.now() < this.#shrunk.until ? this.#shrunk.checksMax : BATCH_CHECKS_MAX;
  }

  /** @param {number} [now] Checks that have expired by then are not sent. */
  #flush(now = performance.now()) {
    clearTimeout(this.#holdTimer);
    this.#holding = this.#holdTimer = undefined;
    if (this.#lanes.size === 0) return;
    const checksMax = this.#checksMax();
    let latest;
    // A lane that isn't empty yet goes to the end of the map, so the lanes take turns.
    for (const [name, lane] of this.#lanes) {
      if (this.#inFlight >= IN_FLIGHT_MAX) return;
      const checks = this.#take(lane, checksMax, now);
      this.#lanes.delete(name);
      if (lane.length > 0) this.#lanes.set(name, lane);
      if (checks.length > 0) {
        this.#inFlight++;
        latest = new Batch(this.#nodes, this, checks);
      }
    }
    // Without batches, waiting gains nothing.
    if (checksMax > 1) this.#holding = latest;
  }

  /**
   * Takes the checks of one batch from the front of a lane.
   * @param {Check[]} lane
   * @param {number} checksMax
   * @param {number} now
   * @returns {Check[]}
   */
  #take(lane, checksMax, now) {
    /** @type {Check[]} */
    const checks = [];
    let [taken, bytes] = [0, 0];
    for (const check of lane) {
      // A character of a string has at most three bytes in UTF-8.
      bytes += 3 * check.call.body.length + 1;
      if (checks.length > 0 && (checks.length >= checksMax || bytes > BATCH_BYTES_MAX || check.isAlone || checks[0].isAlone)) break;
      taken++;
      if (check.expiresAt > now) checks.push(check);
      else this.settle(check, { isOutage: false, reason: "the check has waited too long behind others" });
    }
    lane.splice(0, taken);
    return checks;
  }
}
