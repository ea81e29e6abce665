// Taking a key and ending its attempt, for `once` and the middleware.
//
// A key must not stay held for work that never began, and work that is done must be recorded. So these steps go on in
// the background if their deadline passes.

import { clearInterval, performance, setInterval } from "#clock";
import { crypto } from "#crypto";
import { BEGINS, COMPLETIONS } from "./batches/routes.js";
import { Unavailable } from "./errors.js";
import { Call, refusal } from "./nodes.js";
import { checkDatabase } from "./receipts/pool.js";
import { sleep } from "./retries.js";
import { hasTracing } from "./transport/tracing.js";

/** @import { Answer } from "./answer.js" */
/** @import { Nodes } from "./nodes.js" */

/**
 * A response as the cluster stores it.
 * @typedef {{ status: number, headers: Record<string, string | string[]>, body?: string, body_encoding?: string }} Stored
 */

/** @typedef {{ account: string, key: string, [term: string]: unknown }} Begin */

/** How long a step is retried in the background. By then, a shard that can have a leader has one. */
export const BACKGROUND_MAX_MS = 60_000;
/** How long the lease of a handler is renewed. After that, the key of one that hangs follows `onLeaseExpiry`. */
export const RENEW_MAX_MS = 600_000;
/** How long one `begin` waits on its node for another attempt. */
const WAIT_STEP_MS = 1_000;
/** The shortest time between two of them, for a node that doesn't wait. */
const POLL_MIN_MS = 20;
/** This many calls of a process wait on their nodes, each with a connection. Further ones ask every `POLL_CROWDED_MS`. */
const WAITERS_MAX = 64;
const POLL_CROWDED_MS = 500;
/** A longer completion travels alone, and a longer text is sent raw. */
const BATCHED_CHARS_MAX = 16_384;
/** After this time, nodes that have refused a raw body are offered one again. */
const RETRY_RAW_AFTER_MS = 60_000;
/** @type {Set<Call>} */
const waiters = new Set();
/** A stored response has this header if only the fact that there was one is kept. Gates use the same name. */
export const NOT_KEPT = "onceward-answer-not-kept";

/** @type {(status: number) => Stored} The stored response of work whose result can't be kept. */
export const notKept = (status) => ({ status: status >= 100 && status < 600 ? status : 500, headers: { [NOT_KEPT]: "true" } });

/** @type {(error: unknown) => void} */
const logOpenKey = (error) => console.error("onceward: an idempotency key may stay open:", String(error));

/** @type {(begin: Begin, waitMs: number) => Call} */
const beginCall = (begin, waitMs) => new Call("POST", "/v1/idempotency/begin", { ...begin, wait_ms: waitMs }, begin.account, waitMs);

/**
 * Begins a key, and waits up to `waitMs` for another attempt to end. Each call to the nodes has `deadlineMs`.
 * @param {Nodes} nodes
 * @param {Begin} terms
 * @param {number} waitMs
 * @param {number} deadlineMs
 * @returns {Promise<Answer>}
 */
export async function acquire(nodes, terms, waitMs, deadlineMs) {
  const begin = { ...terms, attempt_id: crypto.randomUUID() };
  const end = performance.now() + waitMs;
  for (let stepMs = 0; ; ) {
    const isCrowded = stepMs > 0 && waiters.size >= WAITERS_MAX;
    if (isCrowded) await sleep(Math.min(stepMs, POLL_CROWDED_MS));
    const call = beginCall(begin, isCrowded ? 0 : stepMs);
    if (call.waitMs > 0) waiters.add(call);
    else call.batchRoute = BEGINS;
    const answer = await nodes.ask(call, deadlineMs).finally(() => waiters.delete(call)).catch((error) => {
      if (call.unclear) freeUnclear(nodes, begin).catch(logOpenKey);
      throw error;
    });
    stepMs = Math.floor(Math.min(end - performance.now(), WAIT_STEP_MS));
    if (answer.json.code !== "in_progress" || stepMs <= 0) return answer;
    await sleep(POLL_MIN_MS);
  }
}

/**
 * @param {Nodes} nodes
 * @param {Begin} begin
 * @returns {Promise<void>}
 */
async function freeUnclear(nodes, begin) {
  // The same attempt id gets the same token again.
  const answer = await nodes.ask(beginCall(begin, 0), BACKGROUND_MAX_MS);
  if (answer.status === 201) await new Held(nodes, begin, answer.json.token, BACKGROUND_MAX_MS).abandon();
}

/** @type {(nodes: Nodes, account: string, deadlineMs?: number) => Promise<Answer>} */
export const createApplication = (nodes, account, deadlineMs) => nodes.ask(new Call("POST", "/api/v1/app?get_if_exists=true", { name: account, uid: account }), deadlineMs);

/**
 * Checks these two options, and returns the value of the first.
 * @param {{ onLeaseExpiry?: "hold" | "takeover", database?: unknown }} options
 * @returns {"hold" | "takeover"}
 */
export function leaseExpiryOf({ onLeaseExpiry, database }) {
  if (![undefined, "hold", "takeover"].includes(onLeaseExpiry)) throw new RangeError('onLeaseExpiry must be "hold" or "takeover"');
  if (database === undefined) return onLeaseExpiry ?? "hold";
  checkDatabase(database);
  if (onLeaseExpiry === "hold") throw new RangeError("with database, the receipt decides whether work runs again: leave out onLeaseExpiry");
  return "takeover";
}

/** A key that an attempt holds. */
export class Held {
  #nodes;
  #deadlineMs;

  /**
   * @param {Nodes} nodes
   * @param {{ account: string, key: string }} names
   * @param {number} token
   * @param {number} deadlineMs
   */
  constructor(nodes, { account, key }, token, deadlineMs) {
    this.names = { account, key, token };
    this.#nodes = nodes;
    this.#deadlineMs = deadlineMs;
  }

  /**
   * Renews the lease three times in its length. If one renewal fails, the next may succeed.
   * @param {number} leaseMs
   * @param {number} [forMs] Without it, long work only causes a warning.
   * @param {() => unknown} [onEnd] It is called after `forMs`.
   * @returns {() => void} It ends the renewals.
   */
  renew(leaseMs, forMs, onEnd) {
    let end = performance.now() + (forMs ?? RENEW_MAX_MS);
    const timer = setInterval(async () => {
      if (performance.now() > end) {
        const state = forMs === undefined ? "ten minutes: renewForMs can bound that" : `${forMs} ms, so its lease will end`;
        console.warn(`onceward: the work of the idempotency key ${JSON.stringify(this.names.key)} has run for ${state}`);
        if (forMs !== undefined) {
          clearInterval(timer);
          return void onEnd?.();
        }
        end = Infinity;
      }
      try {
        if ((await this.#extend(leaseMs)).status === 409) clearInterval(timer);
      } catch (error) {
        console.warn(`onceward: the lease of the idempotency key ${JSON.stringify(this.names.key)} was not renewed: ${error}`);
      }
    }, leaseMs / 3);
    timer.unref?.();
    return () => clearInterval(timer);
  }

  /**
   * Returns whether the attempt certainly still holds the key.
   * @param {number} leaseMs
   * @returns {Promise<boolean>}
   */
  async confirm(leaseMs) {
    return (await this.#extend(leaseMs)).status === 200;
  }

  /** @param {number} leaseMs */
  #extend(leaseMs) {
    return this.#nodes.ask(this.#call("extend", { lease_ms: leaseMs }), this.#deadlineMs);
  }

  /** @returns {Promise<void>} */
  async abandon() {
    // A key that isn't freed follows `on_lease_expiry`, which is safe.
    await this.#persist((deadlineMs) => this.#tryAbandon(deadlineMs)).catch(() => {});
  }

  /**
   * Retires the attempt's id, so that a `begin` that is still on its way can't take the key again.
   * @param {number} deadlineMs
   * @returns {Promise<void>}
   */
  async #tryAbandon(deadlineMs) {
    const answer = await this.#nodes.ask(this.#call("abandon", { retire: true }), deadlineMs);
    const isOlderCluster = answer.status === 400 || answer.json.code === "conflict";
    if (isOlderCluster) await this.#nodes.ask(this.#call("abandon", {}), deadlineMs);
  }

  /**
   * Stores the response, or returns false. Publishes the messages, or empties their list.
   * @param {Stored} response
   * @param {unknown[]} messages
   * @returns {Promise<boolean>}
   */
  complete(response, messages) {
    return this.#persist((deadlineMs) => this.#tryComplete(response, messages, deadlineMs));
  }

  /**
   * @template T
   * @param {(deadlineMs: number) => Promise<T>} step
   * @returns {Promise<T>}
   */
  async #persist(step) {
    try {
      return await step(this.#deadlineMs);
    } catch (error) {
      if (error instanceof Unavailable) step(BACKGROUND_MAX_MS).catch(logOpenKey);
      throw error;
    }
  }

  /**
   * Leaves out what the node refuses, the response or the messages, so that the key is completed in any case.
   * @param {Stored} response
   * @param {unknown[]} messages
   * @param {number} deadlineMs
   * @returns {Promise<boolean>}
   */
  async #tryComplete(response, messages, deadlineMs) {
    const key = JSON.stringify(this.names.key);
    for (let isKept = true; ; ) {
      const answer = await this.#sendCompletion({ response, messages }, deadlineMs);
      if (answer.status === 200) return isKept;
      const error = refusal(answer);
      if (isFenced(error)) throw error;
      const blamesResponse = answer.json.errors?.some(({ field }) => field.startsWith("response"));
      if (messages.length > 0 && !(blamesResponse && isKept)) {
        console.error(`onceward: the events of the idempotency key ${key} are not published: ${error.message}`);
        messages.length = 0;
      } else if (isKept && [400, 413].includes(answer.status)) {
        console.warn(`onceward: the response of the idempotency key ${key} is not kept: ${error.message}`);
        response = notKept(response.status);
        isKept = false;
      } else {
        throw error;
      }
    }
  }

  /**
   * @param {{ response: Stored, messages: unknown[] }} completion
   * @param {number} deadlineMs
   * @returns {Promise<Answer>}
   */
  async #sendCompletion(completion, deadlineMs) {
    const answer = await this.#askToComplete(completion, deadlineMs);
    if (answer.status !== 404 || completion.messages.length === 0) return answer;
    // This is the account's first message, so its application doesn't exist yet.
    const created = await createApplication(this.#nodes, this.names.account, deadlineMs);
    return created.ok ? await this.#askToComplete(completion, deadlineMs) : created;
  }

  /**
   * @param {{ response: Stored, messages: unknown[] }} completion
   * @param {number} deadlineMs
   * @returns {Promise<Answer>}
   */
  async #askToComplete(completion, deadlineMs) {
    const [nodes, { body = "", ...head }] = [this.#nodes, completion.response];
    // Half of a surrogate pair is left for the node to refuse.
    const isLongText = body.length > BATCHED_CHARS_MAX && !head.body_encoding && !/\p{Surrogate}/u.test(body);
    if (isLongText && performance.now() >= nodes.rawRefusedUntil) {
      const answer = await nodes.ask(this.#call("complete", { ...completion, response: head }).append(body), deadlineMs);
      if (answer.status < 400 || (answer.isFromNode && answer.status !== 415)) return answer;
      nodes.rawRefusedUntil = performance.now() + RETRY_RAW_AFTER_MS;
    }
    const call = this.#call("complete", completion);
    // The deliveries of its messages belong to the trace of the call, and a batch has only one.
    const needsTrace = completion.messages.length > 0 && (hasTracing() || nodes.hasOwnFetch);
    if (call.body.length <= BATCHED_CHARS_MAX && !needsTrace) call.batchRoute = COMPLETIONS;
    return await nodes.ask(call, deadlineMs);
  }

  /**
   * @param {string} operation
   * @param {object} body
   * @returns {Call}
   */
  #call(operation, body) {
    return new Call("POST", `/v1/idempotency/${operation}`, { ...this.names, ...body }, this.names.account);
  }
}

/** @type {(error: any) => boolean} Whether another attempt took the key over, or a person settled it. */
export const isFenced = (error) => ["fenced", "already_completed"].includes(error?.code);
