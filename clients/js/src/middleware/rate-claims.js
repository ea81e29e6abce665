// Refuses a second limiter that would share the buckets of an inline rate with the first by accident.
//
// On the nodes, such a bucket is named by its rate and its key. Only a scope can tell two limiters apart, because nothing
// else about them is the same in all processes and releases of an application.
//
// An application also makes the same limiter again: in a factory that its tests call, for each request, or when a module is
// reloaded. That is recognized by where the call comes from.

import { isRate, nameOfRate } from "../rates.js";
import { MOVE_RATE } from "./limit-options.js";

/** @import { Nodes } from "../nodes.js" */
/** @import { Checked } from "./limit-options.js" */

/**
 * The place that has made a limiter. `version` is the hash of its file, which only Node.js and Workers tell.
 * @typedef {{ file: string, version?: string, isEval: boolean, line: string, stack: string }} Origin
 */

/**
 * `isFresh` holds until the code that has made the limiter yields, or the limiter gets a request.
 * @typedef {{ origin: Origin, hasScope: boolean, hasPolicy: boolean, isFresh: boolean }} Claim
 */

/** How many rates of a client are remembered. A limiter that is made for each request may have any rate. */
const RATES_MAX = 1_000;
const FRAMES_MAX = 10;

/**
 * The latest limiter of each rate whose keys have no prefix. Copies of this package don't share it, because Next.js makes a
 * limiter of a common module once in each bundle.
 * @type {WeakMap<Nodes, Map<string, Claim>>}
 */
const claimsOfClients = new WeakMap();

/**
 * Throws if another limiter of the client has one of these rates, unless both name a scope.
 * @param {Nodes} nodes
 * @param {Checked} options
 * @param {Function} maker The function that the application has called.
 * @returns {() => void} The limiter calls it for each request.
 */
export function claimRates(nodes, { policies, slots, reserves, scope }, maker) {
  const rates = scope ? [] : [...policies, ...reserves].filter(isRate);
  if (rates.length === 0) return () => {};
  const claims = claimsOfClients.get(nodes) ?? new Map();
  claimsOfClients.set(nodes, claims);
  /** @type {Claim} */
  const claim = { origin: originOfCall(maker), hasScope: scope === "", hasPolicy: ![...policies, ...slots, ...reserves].every(isRate), isFresh: true };
  for (const rate of rates) {
    const first = claims.get(nameOfRate(rate));
    if (first === undefined || (first.hasScope && claim.hasScope) || isMadeAgain(first, claim)) continue;
    const remedy =
      first.hasPolicy || claim.hasPolicy
        ? `${MOVE_RATE}, or use one limiter in both places`
        : 'give each its own scope, like { scope: "login" }, or the same scope if they should share';
    throw new RangeError(`another limiter has the rate ${rate} too (${first.origin.line}), so both would count in the same buckets: ${remedy}`);
  }
  if (claims.size >= RATES_MAX) claims.clear();
  for (const rate of rates) claims.set(nameOfRate(rate), claim);
  const age = () => void (claim.isFresh = false);
  void Promise.resolve().then(age);
  return age;
}

/**
 * @param {Claim} first
 * @param {Claim} second
 * @returns {boolean}
 */
function isMadeAgain({ origin: earlier, hasScope, isFresh }, { origin, ...second }) {
  const isEdited = origin.file === earlier.file && (origin.version === undefined || origin.version !== earlier.version);
  // Next.js reloads a module of a bundle with `eval`, under another name.
  const isReloaded = !isFresh && (isEdited || origin.isEval);
  // A function of the application that makes the limiters of several routes is called from several places in one go.
  const isSameCall = isFresh ? origin.stack === earlier.stack : origin.line === earlier.line;
  return isReloaded || (isSameCall && hasScope === second.hasScope);
}

/**
 * Uses V8's stack trace API (https://v8.dev/docs/stack-trace-api), which Bun has too. Without it, all origins are equal.
 * @param {Function} maker
 * @returns {Origin}
 */
function originOfCall(maker) {
  const { prepareStackTrace, stackTraceLimit } = Error;
  /** @type {{ stack?: unknown }} */
  const trace = {};
  // `Reflect.set` doesn't throw if `Error` is frozen.
  Reflect.set(Error, "prepareStackTrace", (/** @type {unknown} */ _, /** @type {unknown} */ frames) => frames);
  Reflect.set(Error, "stackTraceLimit", FRAMES_MAX);
  Error.captureStackTrace?.(trace, maker);
  /** @type {NodeJS.CallSite[]} */
  const frames = Array.isArray(trace.stack) ? trace.stack : [];
  Reflect.set(Error, "prepareStackTrace", prepareStackTrace);
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  // Development servers add a query to the name of a module that they reload.
  /** @type {(frame?: NodeJS.CallSite) => string} */
  const fileOf = (frame) => (frame?.getScriptNameOrSourceURL?.() ?? frame?.getFileName() ?? "").split("?")[0];
  const lines = frames.map((frame) => `${fileOf(frame)}:${frame.getLineNumber()}:${frame.getColumnNumber()}`);
  const [caller] = frames;
  return { file: fileOf(caller), version: caller?.getScriptHash?.() || undefined, isEval: Boolean(caller?.isEval()), line: lines[0] ?? "", stack: lines.join() };
}
