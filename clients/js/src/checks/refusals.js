// Remembers checks that the nodes keep refusing, so that a flood of one key costs them little. It never admits
// anything.

/** @import { NodeResponse } from "../response.js" */

/** After this many refusals in a row within `STREAK_MS`, a check is refused without the nodes for up to `REFUSE_MS`. */
const STREAK_MIN = 10;
const STREAK_MS = 1_000;
const REFUSE_MS = 100;
/** How many checks are remembered. With more, all are forgotten. */
const CHECKS_MAX = 4_096;

export class Refusals {
  /** @type {Map<string, { count: number, since: number, until: number, response: NodeResponse }>} By the body of the check. */
  #streaks = new Map();

  /**
   * Returns the refusal that still holds for a check.
   * @param {string} body
   * @param {number} now
   * @returns {NodeResponse | undefined}
   */
  recall(body, now) {
    const streak = this.#streaks.size > 0 ? this.#streaks.get(body) : undefined;
    return streak && now < streak.until ? streak.response : undefined;
  }

  /**
   * @param {string} body
   * @param {number} sentAt When the check was sent. The node's `retry_after_ms` counts from no earlier than this.
   * @param {NodeResponse | undefined} response
   */
  note(body, sentAt, response) {
    // The fake cluster is no node: it may be reset at any time.
    /** @type {{ allowed: boolean, degraded?: string, retry_after_ms: number | null }[] | undefined} */
    const results = response?.status === 429 && response.isFromNode ? response.json.results : undefined;
    if (response === undefined || results === undefined || results.some(({ degraded }) => degraded)) {
      if (this.#streaks.size > 0) this.#streaks.delete(body);
      return;
    }
    const now = performance.now();
    let streak = this.#streaks.get(body);
    if (streak === undefined || now - streak.since > STREAK_MS) {
      if (this.#streaks.size >= CHECKS_MAX) this.#streaks.clear();
      this.#streaks.set(body, (streak = { count: 0, since: now, until: 0, response }));
    }
    if (++streak.count < STREAK_MIN) return;
    const waitMs = Math.max(...results.map(({ allowed, retry_after_ms: ms }) => (allowed ? 0 : (ms ?? Infinity))));
    streak.until = Math.min(now + REFUSE_MS, sentAt + waitMs);
    streak.response = response;
  }
}
