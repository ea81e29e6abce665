// The names of policies and the spellings of rates, as a node reads them (crates/core/src/limits/rate.rs).

const POLICY = /^[a-z0-9][a-z0-9_.-]{0,62}$/;
const RATE = /^(\d+\.?\d*|\.\d+)\s*(?:r|req|requests?)?\s*(?:\/|per)\s*(\d*)\s*([a-z]+)$/i;
const DAY_MS = 86_400_000;
/** @type {[RegExp, number][]} */
const UNITS_MS = [
  [/^(ms|msecs?|milliseconds?)$/i, 1],
  [/^(s|secs?|seconds?)$/i, 1_000],
  // M may mean a minute or a month.
  [/^m$/, 60_000],
  [/^(mins?|minutes?)$/i, 60_000],
  [/^(h|hrs?|hours?)$/i, 3_600_000],
  [/^(d|days?)$/i, DAY_MS],
  [/^weeks?$/i, 7 * DAY_MS],
  [/^months?$/i, 30 * DAY_MS],
  [/^years?$/i, 365 * DAY_MS],
];
/** @type {Record<number, string>} */
const SYMBOLS = { 1: "ms", 1_000: "s", 60_000: "min", 3_600_000: "h", [DAY_MS]: "d" };

/** @type {(name: string) => boolean} No name of a policy has a slash, a space or a capital letter. */
export const isRate = (name) => !POLICY.test(name) && /[/\s]|^[\d.].*per/i.test(name);

/**
 * Returns the limits that a text names: a policy, a rate, or rates like "200 per day; 50 per hour".
 * @param {string} text
 * @returns {string[]}
 */
export function limitsOf(text) {
  if (POLICY.test(text)) return [text];
  const rates = text.split(/[;,|]/).map((rate) => rate.trim());
  if (rates.every((rate) => isRate(rate) && partsOf(rate))) return rates;
  throw new RangeError(
    `the limit ${JSON.stringify(text)} is neither the name of a policy (up to 63 of a-z, 0-9, "_", "." and "-") ` +
      'nor a rate like "2/s", "100/minute", "1000 per day" or "5000/15min" (from 1/365d to 1000000000/s)',
  );
}

/**
 * Returns the name of the policy that a rate stands for on the nodes.
 * @param {string} rate
 * @returns {string}
 */
export function nameOfRate(rate) {
  const { tokens, windowMs, unitMs } = partsOf(rate.trim()) ?? { tokens: 0n, windowMs: 0n, unitMs: 1 };
  const symbolMs = Math.min(unitMs, DAY_MS);
  const every = windowMs / BigInt(symbolMs);
  return `=${tokens}/${every === 1n ? "" : every}${SYMBOLS[symbolMs]}`;
}

/**
 * @param {string} rate
 * @returns {{ tokens: bigint, windowMs: bigint, unitMs: number } | undefined} It is missing unless the rate is valid.
 */
export function partsOf(rate) {
  const [, amount = "", every, unit = ""] = RATE.exec(rate) ?? [];
  const unitMs = UNITS_MS.find(([words]) => words.test(unit))?.[1];
  // 1.000 may mean one or a thousand.
  if (unitMs === undefined || /^[1-9]\d{0,2}\.\d{3}$/.test(amount)) return undefined;
  // A decimal amount is a fraction in lowest terms: 1.5 is 3 tokens in 2 windows.
  const [whole, decimals = ""] = amount.split(".");
  let [tokens, windows] = [BigInt(whole + decimals), 10n ** BigInt(decimals.length)];
  for (const factor of [2n, 5n]) while (tokens % factor === 0n && windows % factor === 0n) [tokens, windows] = [tokens / factor, windows / factor];
  const units = windows * BigInt(every || 1);
  const windowMs = units * BigInt(unitMs);
  const isValid = tokens > 0n && units < 2n ** 32n && windowMs <= 365 * DAY_MS && tokens <= 1_000_000n * windowMs;
  return isValid ? { tokens, windowMs, unitMs } : undefined;
}
