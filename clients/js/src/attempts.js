// Taking a key and ending its attempt, for `once` and the middleware.
//
// A key must not stay held for work that never began, and work that is done must be recorded. So these steps go on in
// the background if their deadline passes.

import { clearInterval, performance, setInterval } from "#clock";
import { crypto } from "#crypto";
import { BEGINS, COMPLETIONS } from "./batches/routes.js";
import { Unavailable } from "./errors.js";
import { withApplication } from "./messages.js";
import { callOnKey, refusal } from "./nodes.js";
import { sleep } from "./retries.js";
import { hasTracing } from "./transport/tracing.js";

/** @import { Answer } from "./answer.js" */
/** @import { Message } from "./messages.js" */
/** @import { Call, Nodes } from "./nodes.js" */

/**
 * A response as the cluster stores it.
 * @typedef {{ status: number, headers: Record<string, string | string[]>, body?: string, body_encoding?: string }} Stored
 */

/** @typedef {{ account: string, key: string, [term: string]: unknown }} Begin */

/**
 * What a completion had to leave out: the response unless it `isKept`, and the `refused` messages.
 * @typedef {{ isKept: boolean, refused: Message[] }} Completed
 */

/** How long a step is retried in the background. By then, a shard that can have a leader has one. */
export const BACKGROUND_MAX_MS = 60_000;
/** How long the lease of a handler is renewed. After that, the key of one that hangs follows `onLeaseExpiry`. */
export const RENEW_MAX_MS = 600_000;
/** The largest body that a cluster keeps. */
export const BODY_BYTES_MAX = 256 << 10;
/** The shortest lease that a node grants. */
const LEASE_MIN_MS = 100;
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
const beginCall = (begin, waitMs) => callOnKey("/v1/idempotency/begin", { ...begin, wait_ms: waitMs }, begin.account, waitMs);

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
  for (let stepMs = 0, isUnclear = false; ; ) {
    const isCrowded = stepMs > 0 && waiters.size >= WAITERS_MAX;
    if (isCrowded) await sleep(Math.min(stepMs, POLL_CROWDED_MS));
    const call = beginCall(begin, isCrowded ? 0 : stepMs);
    if (call.waitMs > 0) waiters.add(call);
    else call.batchRoute = BEGINS;
    const answer = await nodes.ask(call, deadlineMs).finally(() => waiters.delete(call)).catch((error) => {
      if (isUnclear || call.unclear) abandonById(nodes, begin, BACKGROUND_MAX_MS).catch(logOpenKey);
      throw error;
    });
    isUnclear ||= call.unclear;
    stepMs = Math.floor(Math.min(end - performance.now(), WAIT_STEP_MS));
    if (answer.json.code === "in_progress" && stepMs > 0) {
      await sleep(POLL_MIN_MS);
      continue;
    }
    if (answer.ok || !isUnclear) return answer;
    await persist((ms) => abandonById(nodes, begin, ms), deadlineMs).catch(() => {});
    // The key may have been indeterminate because of this attempt alone. Then a retry finds it free.
    if (answer.json.code === "indeterminate") throw new Unavailable("the lease of the key may have ended before a node confirmed it");
    return answer;
  }
}

/** @type {(nodes: Nodes, begin: Begin, deadlineMs: number) => Promise<Answer>} Frees the key if this attempt has it, and keeps a late `begin` from taking it. */
const abandonById = (nodes, { account, key, attempt_id: id }, deadlineMs) => nodes.ask(callOnKey("/v1/idempotency/abandon", { account, key, attempt_id: id }, account), deadlineMs);

/**
 * Runs a step. If no node confirms it in time, this throws, and the step goes on in the background.
 * @template T
 * @param {(deadlineMs: number) => Promise<T>} step
 * @param {number} deadlineMs
 * @returns {Promise<T>}
 */
async function persist(step, deadlineMs) {
  try {
    return await step(deadlineMs);
  } catch (error) {
    if (error instanceof Unavailable) step(BACKGROUND_MAX_MS).catch(logOpenKey);
    throw error;
  }
}

/** A key that an attempt holds. */
export class Held {
  #nodes;
  #deadlineMs;
  /** @type {Set<Promise<Answer>>} The calls of `extend` that are in flight. */
  #extensions = new Set();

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

  /** Lets the lease run out at once. The renewals must have been stopped. If this fails, the lease ends by itself. */
  async endLease() {
    await Promise.allSettled(this.#extensions);
    await this.#extend(LEASE_MIN_MS).catch(() => {});
  }

  /** @param {number} leaseMs */
  #extend(leaseMs) {
    const extension = this.#nodes.ask(this.#call("extend", { lease_ms: leaseMs }), this.#deadlineMs);
    this.#extensions.add(extension);
    return extension.finally(() => this.#extensions.delete(extension));
  }

  /** Frees the key. It retires the attempt's id, so that a `begin` that is still on its way can't take the key again. */
  async abandon() {
    // A key that isn't freed follows `on_lease_expiry`, which is safe.
    await persist((deadlineMs) => this.#nodes.ask(this.#call("abandon", { retire: true }), deadlineMs), this.#deadlineMs).catch(() => {});
  }

  /**
   * Stores the response, and publishes the messages.
   * @param {Stored} response
   * @param {Message[]} messages
   * @returns {Promise<Completed>}
   */
  complete(response, messages) {
    return persist((deadlineMs) => this.#tryComplete(response, messages, deadlineMs), this.#deadlineMs);
  }

  /**
   * Leaves out the messages that a node's error names, and a response that the node can't store. Any other refusal is thrown.
   * @param {Stored} response
   * @param {Message[]} all
   * @param {number} deadlineMs
   * @returns {Promise<Completed>}
   */
  async #tryComplete(response, all, deadlineMs) {
    const [{ account }, key] = [this.names, JSON.stringify(this.names.key)];
    for (let isKept = true, messages = all; ; ) {
      const answer = await this.#askToComplete({ response, messages: messages.map((message) => withApplication(message, account)) }, deadlineMs);
      if (answer.status === 200) return { isKept, refused: all.filter((message) => !messages.includes(message)) };
      const error = refusal(answer);
      const fields = Array.isArray(answer.json.errors) ? answer.json.errors.map(({ field }) => String(field)) : [];
      const named = messages.filter((_, at) => fields.some((field) => field.startsWith(`messages[${at}]`)));
      if (named.length > 0) {
        for (const { eventType } of named) console.error(`onceward: the event ${eventType} of the idempotency key ${key} is not published: ${error.message}`);
        messages = messages.filter((message) => !named.includes(message));
      } else if (isKept && [400, 413].includes(answer.status) && answer.isFromNode) {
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
    return callOnKey(`/v1/idempotency/${operation}`, { ...this.names, ...body }, this.names.account);
  }
}

/** @type {(error: any) => boolean} Whether another attempt took the key over, or a person settled it. */
export const isFenced = (error) => ["fenced", "already_completed"].includes(error?.code);
