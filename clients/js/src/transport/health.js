// The health of one URL: its recent failures, and the probes that find out whether it is down.
//
// All clients follow the rule of "What counts as an outage" in docs/middleware.md, with the same numbers.

import { performance, setTimeout } from "#clock";
import { sleep } from "../retries.js";
import { Exchange } from "./exchange.js";

/** @import { FailureKind } from "./failures.js" */
/** @import { Node } from "./node.js" */

/** How long other nodes are tried first after one has failed. */
const AVOID_MS = 1_000;
/** A URL is down after this many probes in a row have failed. */
const MISSES_MIN = 40;
/** A probe that is refused or times out counts this many times, because a balancer that sheds load does neither. */
const HARD_MISS_WEIGHT = 5;
/** Misses are forgotten if nothing fails for this long. */
const MISSES_KEPT_MS = 5_000;
const PROBE = { method: "GET", path: "/livez", isProbe: true };
const PROBES_OPEN_MAX = 8;
const PROBE_TIMEOUT_MS = 1_000;
const PAUSE_MS = 50;
const PAUSE_AFTER_REFUSAL_MS = 2;
const PAUSE_WHILE_DOWN_MS = 500;
/** The probes stop if no call has needed the URL for this long. */
const UNUSED_MAX_MS = 10_000;
/** A probe loop that makes no progress for this long is started again. Cloudflare Workers cancel it when its request ends. */
const LOST_AFTER_MS = 2_000;
/** `isOutage` polls the results of the probes, with a backoff between these bounds. */
const POLL_FIRST_MS = 2;
const POLL_MAX_MS = 250;

export class Health {
  /** The number of headers and body chunks that have arrived from nodes. */
  signsOfLife = 0;
  /** The number of probes that have failed for a local reason, such as a lack of file descriptors. */
  ownFailures = 0;
  /** The number of calls that have timed out while nothing arrived on any connection. */
  silences = 0;
  /** How many calls have waited unusually long for a response. */
  overdue = 0;
  /** The longest timeout that has expired since the last sign of life. */
  #silenceMs = 0;
  #misses = 0;
  #failedAt = -Infinity;
  #usedAt = 0;
  /** @type {{ until: number } | undefined} */
  #watch;

  markAlive() {
    this.signsOfLife++;
    this.#misses = this.#silenceMs = 0;
    this.#watch = undefined;
  }

  noteFailure() {
    if (!this.#hasJustFailed) this.#misses = 0;
    this.#failedAt = performance.now();
  }

  /** @param {number} timeoutMs */
  noteSilence(timeoutMs) {
    this.silences++;
    this.#silenceMs = Math.max(this.#silenceMs, timeoutMs);
  }

  /** @returns {number} Lower ranks are tried first: healthy nodes, then overdue or probed ones, then those that failed longest ago. */
  rank() {
    this.#usedAt = performance.now();
    return this.#usedAt - this.#failedAt < AVOID_MS ? 2 + this.#failedAt : Number(this.overdue > 0 || this.#isWatched);
  }

  get isDown() {
    return this.#misses >= MISSES_MIN && this.#hasJustFailed;
  }

  /**
   * Whether the URL is being probed, and has been silent for this whole timeout already.
   * @param {number} timeoutMs
   * @returns {boolean}
   */
  isKnownSilent(timeoutMs) {
    return this.#silenceMs >= timeoutMs && this.#isWatched;
  }

  /** @param {Node} node Starts the probes, unless they are running. */
  watch(node) {
    this.#usedAt = performance.now();
    if (!this.#isWatched) void this.#sendProbes(node, (this.#watch = { until: Infinity }));
  }

  endWatch() {
    this.#watch = undefined;
  }

  get #hasJustFailed() {
    return performance.now() - this.#failedAt < MISSES_KEPT_MS + this.#silenceMs;
  }

  get #isWatched() {
    return this.#watch !== undefined && performance.now() < this.#watch.until;
  }

  /**
   * @param {Node} node
   * @param {{ until: number }} watch
   */
  async #sendProbes(node, watch) {
    /** @type {{ kind?: FailureKind }[]} */
    const probes = [];
    for (let kind; this.#watch === watch && performance.now() - this.#usedAt < UNUSED_MAX_MS; ) {
      watch.until = performance.now() + LOST_AFTER_MS;
      // Probes count in the order in which they were sent, so quick failures don't outrun a slow response.
      if (probes[0]?.kind) {
        kind = probes.shift()?.kind;
        if (this.#noteMiss(kind)) continue;
        break;
      }
      if (probes.length < PROBES_OPEN_MAX) {
        const probe = probes[probes.push({}) - 1];
        const timeoutMs = Math.max(PROBE_TIMEOUT_MS, this.isDown ? this.#silenceMs : 0);
        new Exchange(node, PROBE, timeoutMs, { onEnd: ({ failure }) => (probe.kind = failure?.kind ?? "broken") });
      }
      const pauseMs = this.isDown ? PAUSE_WHILE_DOWN_MS : kind === "unreachable" ? PAUSE_AFTER_REFUSAL_MS : PAUSE_MS;
      await new Promise((resolve) => setTimeout(resolve, pauseMs).unref?.());
    }
    if (this.#watch === watch) this.endWatch();
  }

  /**
   * Returns whether more probes are needed. A URL that fails fast needs none once it is down, because each check still tries it.
   * @param {FailureKind | undefined} kind
   * @returns {boolean}
   */
  #noteMiss(kind) {
    if (kind === "own") {
      this.ownFailures++;
      return false;
    }
    this.noteFailure();
    this.#misses += kind === "unreachable" || kind === "silent" ? HARD_MISS_WEIGHT : 1;
    if (kind !== "silent") this.#silenceMs = 0;
    return kind === "silent" || !this.isDown;
  }
}

/** @type {(nodes: Node[]) => number} A counter that grows with each sign of life and each local failure. Either rules out an outage. */
export const signsOf = (nodes) => nodes.reduce((sum, { health }) => sum + health.signsOfLife + health.ownFailures, 0);

/**
 * Returns true once every URL is down, or false as soon as `signsOf` differs from `signs`.
 * @param {Node[]} nodes
 * @param {number} signs
 * @returns {Promise<boolean>}
 */
export async function isOutage(nodes, signs) {
  for (let pauseMs = POLL_FIRST_MS; signsOf(nodes) === signs; pauseMs = Math.min(pauseMs * 2, POLL_MAX_MS)) {
    const undecided = nodes.filter(({ health }) => !health.isDown);
    if (undecided.length === 0) return true;
    for (const node of undecided) node.health.watch(node);
    await sleep(pauseMs);
  }
  return false;
}
