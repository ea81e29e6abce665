// Work that runs once for a key, with the same result for every caller.

import { acquire, BODY_BYTES_MAX, HeldKey, NOT_KEPT, notKept } from "../attempts.js";
import { CompletionPending, Refused, ResultNotKept, Unavailable } from "../errors.js";
import { asName, refusal } from "../nodes.js";
import { leaseExpiryOf } from "../receipts/options.js";
import { Receipt, stopwatch } from "../receipts/receipt.js";
import { readResult, writeResult } from "../results.js";

/** @import { OnceOptions, Outcome, Serializer, Transaction } from "../../index.js" */
/** @import { Stored } from "../attempts.js" */
/** @import { Nodes } from "../nodes.js" */

const STILL_HELD = "another attempt still holds the key";

/**
 * @template T
 * @param {Nodes} nodes
 * @param {{ account: unknown, key: unknown }} given
 * @param {(transaction?: Transaction) => T | Promise<T>} work
 * @param {OnceOptions<T>} options
 * @returns {Promise<Outcome<T>>}
 */
export async function once(nodes, given, work, options) {
  const [names, { renewForMs }] = [{ account: asName(given.account), key: asName(given.key) }, options];
  if (!(renewForMs === undefined || (typeof renewForMs === "number" && renewForMs >= 0))) throw new RangeError("renewForMs must be a number of milliseconds");
  const { fingerprint = "-", leaseMs = 30_000, ttlMs = 86_400_000, notDone = () => false, serializer, database, deadlineMs = nodes.deadlineMs } = options;
  if (serializer && !(typeof serializer.stringify === "function" && typeof serializer.parse === "function")) {
    throw new TypeError("a serializer has the functions stringify and parse");
  }
  const begin = { ...names, fingerprint, lease_ms: leaseMs, ttl_ms: ttlMs, on_lease_expiry: leaseExpiryOf(options) };
  const ageMs = stopwatch();
  const response = await acquire(nodes, begin, deadlineMs + leaseMs, deadlineMs);
  if (response.status === 200) return replay(response.json.response, serializer);
  if (response.json.code === "in_progress") throw new Unavailable(STILL_HELD);
  if (response.status !== 201) throw refusal(response);

  const held = new HeldKey(nodes, names, response.json.token, deadlineMs);
  const receipt = database && new Receipt({ nodes, database }, held, "", begin, ageMs);
  const stopRenewing = held.renew(leaseMs, renewForMs, () => receipt?.transaction.rollback());
  try {
    const found = await receipt?.open();
    if (found === "in_progress") throw new Unavailable(STILL_HELD);
    if (found === "fingerprint_mismatch") throw new Refused({ status: 422, code: found, detail: "the key was used for another request" });
    if (found) return replay(found, serializer);
    if (receipt) receipt.isRequested = hasParameter(work);
    let result;
    try {
      result = await (receipt ? work(receipt.transaction.binding) : work());
    } catch (error) {
      stopRenewing();
      if (receipt) await receipt.discard();
      else if (notDone(error)) await held.abandon();
      else if (begin.on_lease_expiry === "takeover") await held.endLease();
      throw error;
    } finally {
      receipt?.warnIfUnused(`the work of once for the key ${JSON.stringify(names.key)} has not used its parameter, the transaction`);
    }
    return { value: await store((stored) => receipt?.commit(stored, []).then(() => receipt.complete(stored)) ?? held.complete(stored, []), result, serializer), replayed: false };
  } finally {
    stopRenewing();
  }
}

/**
 * @template T
 * @param {Stored} stored
 * @param {Serializer<T>} [serializer]
 * @returns {Outcome<T>}
 */
function replay(stored, serializer) {
  if (stored.headers?.[NOT_KEPT]) throw new ResultNotKept();
  return { value: readResult(stored, serializer), replayed: true };
}

/**
 * Completes the key whatever the result is. Returns the value as a replay reads it.
 * @template T
 * @param {(stored: Stored) => Promise<boolean>} complete
 * @param {T} result
 * @param {Serializer<T>} [serializer]
 * @returns {Promise<T>}
 */
async function store(complete, result, serializer) {
  let stored, value, failure;
  try {
    stored = writeResult(result, serializer);
    // A proxy might refuse it before a node can.
    if (Number(stored.body?.length) > BODY_BYTES_MAX) throw new RangeError("the result is too large");
    value = readResult(stored, serializer);
  } catch (error) {
    stored = notKept(200);
    failure = new ResultNotKept(result, { cause: error });
  }
  const isKept = await complete(stored).catch((error) => {
    throw error instanceof Unavailable ? new CompletionPending(result, { cause: error }) : error;
  });
  if (failure || !isKept) throw failure ?? new ResultNotKept(result);
  return value;
}

/** @type {(work: Function) => boolean} Its `length` leaves out a parameter with a default, and `...rest`. */
const hasParameter = (work) => work.length > 0 || !/^[^(=]*\(\s*\)/.test(String(work));
