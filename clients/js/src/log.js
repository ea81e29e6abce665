// Rate-limited logging, for a condition that affects every request, such as an outage.

const QUIET_MS = 10_000;

/**
 * Returns a function that logs at most one line in ten seconds.
 * @param {"warn" | "error"} level
 * @returns {(message: string) => void}
 */
export function rareLog(level) {
  let [quietUntil, skipped] = [0, 0];
  return (message) => {
    if (performance.now() < quietUntil) return void skipped++;
    console[level](`onceward: ${message}${skipped > 0 ? ` (${skipped} more since the last line)` : ""}`);
    [quietUntil, skipped] = [performance.now() + QUIET_MS, 0];
  };
}
