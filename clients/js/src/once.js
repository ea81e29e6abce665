// Work that runs once for a key, with the same result for everybody who asks.

import { acquire, Held, NOT_KEPT, notKept } from "./attempts.js";
import { CompletionPending, ResultNotKept, Unavailable } from "./errors.js";
import { refusal } from "./nodes.js";
import { readResult, writeResult } from "./results.js";

/** @import { OnceOptions, Outcome, Serializer } from "../index.js" */
/** @import { Nodes } from "./nodes.js" */

/**
 * @template T
 * @param {Nodes} nodes
 * @param {{ account: string, key: string }} names
 * @param {() => T | Promise<T>} work
 * @param {OnceOptions<T>} options
 * @param {object} [otherTerms] They replace the usual terms of the key.
 * @returns {Promise<Outcome<T>>}
 */
export async function once(nodes, names, work, options, otherTerms) {
  const { fingerprint = "-", leaseMs = 30_000, notDone = () => false, serializer, deadlineMs = nodes.deadlineMs } = options;
  if (serializer && !(typeof serializer.stringify === "function" && typeof serializer.parse === "function")) {
    throw new TypeError("a serializer has the functions stringify and parse");
  }
  const terms = { ...names, fingerprint, lease_ms: leaseMs, on_lease_expiry: "hold", ...otherTerms };
  const answer = await acquire(nodes, terms, deadlineMs + leaseMs, deadlineMs);
  if (answer.status === 200) {
    if (answer.json.response.headers?.[NOT_KEPT]) throw new ResultNotKept();
    return { value: readResult(answer.json.response, serializer), replayed: true };
  }
  if (answer.json.code === "in_progress") throw new Unavailable("another attempt still holds the key");
  if (answer.status !== 201) throw refusal(answer);

  const held = new Held(nodes, names, answer.json.token, deadlineMs);
  let result;
  try {
    result = await work();
  } catch (error) {
    if (notDone(error)) await held.abandon();
    throw error;
  }
  return { value: await store(held, result, serializer), replayed: false };
}

/**
 * Completes the key whatever the result is. Returns the value as a replay reads it.
 * @template T
 * @param {Held} held
 * @param {T} result
 * @param {Serializer<T>} [serializer]
 * @returns {Promise<T>}
 */
async function store(held, result, serializer) {
  let stored, value, failure;
  try {
    stored = writeResult(result, serializer);
    value = readResult(stored, serializer);
  } catch (error) {
    stored = notKept(200);
    failure = new ResultNotKept(result, error);
  }
  const isKept = await held.complete(stored, []).catch((error) => {
    throw error instanceof Unavailable ? new CompletionPending(result, error) : error;
  });
  if (failure || !isKept) throw failure ?? new ResultNotKept(result);
  return value;
}
