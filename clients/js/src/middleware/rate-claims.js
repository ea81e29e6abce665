// Refuses a second limiter that would share the buckets of an inline rate with the first by accident.
//
// On the nodes, such a bucket is named by its rate and its key. Only a scope can tell two limiters apart, because nothing
// else about them is the same in all processes and releases of an application.
//
// An application also makes the same limiter again: in a factory that its tests call, for each request, or when a module is
// reloaded. That is recognized by where the call comes from.

import { isRate, nameOfRate } from "../rates.js";
import { mayBeFake } from "../receipts/sweeper.js";

/** @import { Nodes } from "../nodes.js" */
/** @import { Checked } from "./limit-options.js" */

/**
 * The place that has made a limiter. `version` is the hash of its file, which only Node.js and Workers tell.
 * @typedef {{ file: string, version?: string, isEval: boolean, line: string, stack: string }} Origin
 */

/**
 * @typedef {object} Claim
 * @property {Origin} origin
 * @property {boolean} hasScope
 * @property {boolean} resets
 * @property {boolean} isThisTurn It holds until the code that has made the limiter yields.
 * @property {Nodes} nodes
 * @property {number} closings The client's count when the limiter was made.
 * @property {number} requests The same.
 */

/** How many rates are remembered. A limiter that is made for each request may have any rate. */
const RATES_MAX = 1_000;
const FRAMES_MAX = 10;
/** The frames of a test runner or a framework may differ between two runs of the same code. */
const LIBRARY = /^node:|[\\/]node_modules[\\/]/;

/**
 * The latest limiter of each cluster, default scope and rate. Copies of this package don't share it, because Next.js makes
 * a limiter of a common module once in each bundle.
 * @type {Map<string, Claim>}
 */
const claimsOfClusters = new Map();
/** @type {WeakMap<Nodes, Map<string, Claim>>} The URL of a fake says nothing about its buckets. */
const claimsOfFakes = new WeakMap();

/**
 * Throws if another limiter for the same nodes has the buckets of one of these rates, unless both name a scope.
 * @param {Nodes} nodes
 * @param {Checked} options
 * @param {Function} maker The function that the application has called.
 */
export function claimRates(nodes, { policies, reserves, scope, scopeOfRates = "", resets }, maker) {
  const rates = scope ? [] : [...policies, ...reserves].filter(isRate);
  if (rates.length === 0) return;
  if (mayBeFake(nodes) && !claimsOfFakes.has(nodes)) claimsOfFakes.set(nodes, new Map());
  const claims = claimsOfFakes.get(nodes) ?? claimsOfClusters;
  const { closings, requests } = nodes;
  /** @type {Claim} */
  const claim = { origin: originOfCall(maker), hasScope: scope === "", resets: resets !== undefined, isThisTurn: true, nodes, closings, requests };
  /** @type {(rate: string) => string} */
  const nameOf = (rate) => `${nodes.cluster} ${scopeOfRates} ${nameOfRate(rate)}`;
  for (const rate of rates) {
    const first = claims.get(nameOf(rate));
    if (first === undefined || (first.hasScope && claim.hasScope) || isMadeAgain(first, claim)) continue;
    throw new RangeError(
      `another limiter has the rate ${rate} too (${first.origin.line}), so both would count in the same buckets: ` +
        'give each its own scope, like { scope: "login" }, or the same scope if they should share',
    );
  }
  if (claims.size >= RATES_MAX) claims.clear();
  for (const rate of rates) claims.set(nameOf(rate), claim);
  void Promise.resolve().then(() => (claim.isThisTurn = false));
}

/**
 * A function of the application that makes the limiters of several routes is called from several places while the app is set
 * up. A factory for tests is called from several places too, but later.
 * @param {Claim} first
 * @param {Claim} second
 * @returns {boolean}
 */
function isMadeAgain(first, second) {
  const [earlier, { origin, resets }] = [first.origin, second];
  if (first.nodes !== second.nodes && first.nodes.closings > first.closings) return true;
  const isUnused = first.nodes.requests === first.requests;
  // A loop makes its limiters in one turn.
  if (isUnused && first.isThisTurn) return origin.stack === earlier.stack && !first.resets && !resets;
  const isEdited = origin.file === earlier.file && (origin.version === undefined || origin.version !== earlier.version);
  // Next.js reloads a module of a bundle with `eval`, under another name.
  if (isEdited || origin.isEval) return true;
  // A shared bucket with `resets` lets guesses through, so its set-up lasts until the client's first request.
  const isSetUp = resets && isUnused && first.nodes === second.nodes;
  return first.resets === resets && (isSetUp ? origin.stack === earlier.stack : origin.line === earlier.line);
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
  const stack = lines.filter((line, at) => at === 0 || !LIBRARY.test(line)).join();
  const [caller] = frames;
  return { file: fileOf(caller), version: caller?.getScriptHash?.() || undefined, isEval: Boolean(caller?.isEval()), line: lines[0] ?? "", stack };
}
