// Remembers checks that the nodes keep refusing, so that a flood of one key costs them little. It never admits
// anything.

/** @import { Answer } from "../answer.js" */

/** After this many refusals in a row within `STREAK_MS`, a check is refused without the nodes for up to `REFUSE_MS`. */
const STREAK_MIN = 10;
const STREAK_MS = 1_000;
const REFUSE_MS = 100;
/** How many checks are remembered. With more, it starts again. */
const CHECKS_MAX = 4_096;

export class Refusals {
  /** @type {Map<string, { count: number, since: number, until: number, answer: Answer }>} By the body of the check. */
  #streaks = new Map();

  /**
   * Returns the refusal that still holds for a check.
   * @param {string} body
   * @param {number} now
   * @returns {Answer | undefined}
   */
  recall(body, now) {
    const streak = this.#streaks.size > 0 ? this.#streaks.get(body) : undefined;
    return streak && now < streak.until ? streak.answer : undefined;
  }

  /**
   * @param {string} body
   * @param {number} askedAt The wait that a node names has begun no earlier than this.
   * @param {Answer | undefined} answer
   */
  note(body, askedAt, answer) {
    // The fake cluster is no node: it may be reset at any time.
    /** @type {{ allowed: boolean, degraded?: string, retry_after_ms: number | null }[] | undefined} */
    const results = answer?.status === 429 && answer.isFromNode ? answer.json.results : undefined;
    if (answer === undefined || results === undefined || results.some(({ degraded }) => degraded)) {
      if (this.#streaks.size > 0) this.#streaks.delete(body);
      return;
    }
    const now = performance.now();
    let streak = this.#streaks.get(body);
    if (streak === undefined || now - streak.since > STREAK_MS) {
      if (this.#streaks.size >= CHECKS_MAX) this.#streaks.clear();
      this.#streaks.set(body, (streak = { count: 0, since: now, until: 0, answer }));
    }
    if (++streak.count < STREAK_MIN) return;
    const waitMs = Math.max(...results.map(({ allowed, retry_after_ms: ms }) => (allowed ? 0 : (ms ?? Infinity))));
    streak.until = Math.min(now + REFUSE_MS, askedAt + waitMs);
    streak.answer = answer;
  }
}
