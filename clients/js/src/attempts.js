// Taking a key and ending its attempt, for `once` and the middleware.
//
// A key must not stay held for work that never began, and work that is done must be recorded. So these steps go on in
// the background if their deadline passes.

import { clearInterval, performance, setInterval } from "#clock";
import { BEGINS, COMPLETIONS } from "./batches/routes.js";
import { Unavailable } from "./errors.js";
import { withApplication } from "./messages.js";
import { callOnKey, refusal } from "./nodes.js";
import { sleep } from "./retries.js";
import { hasTracing } from "./transport/tracing.js";

/** @import { NodeResponse } from "./response.js" */
/** @import { Step } from "./backlog.js" */
/** @import { Message } from "./messages.js" */
/** @import { Call, Nodes } from "./nodes.js" */

/**
 * A response as the cluster stores it.
 * @typedef {{ status: number, headers: Record<string, string | string[]>, body?: string, body_encoding?: string }} Stored
 */

/** @typedef {{ account: string, key: string, [field: string]: unknown }} Begin */

/** How long the lease of a handler is renewed. After that, the key of one that hangs follows `onLeaseExpiry`. */
export const RENEW_MAX_MS = 600_000;
/** The largest body that a cluster keeps. */
export const BODY_BYTES_MAX = 256 << 10;
/** The shortest lease that a node grants. */
const LEASE_MIN_MS = 100;
/** How long one `begin` waits on its node for another attempt. */
const WAIT_STEP_MS = 1_000;
/** The shortest time between two of them, in case a mock responds without waiting. */
const POLL_MIN_MS = 20;
/** This many calls of a process wait on their nodes, each with a connection. Further ones poll every `POLL_CROWDED_MS`. */
const WAITERS_MAX = 64;
const POLL_CROWDED_MS = 500;
/** A longer completion is not batched, and a longer text is sent raw. */
const BATCHED_CHARS_MAX = 16_384;
/** After a proxy or a mock has refused a raw body, bodies are sent in JSON for this long. */
const RETRY_RAW_AFTER_MS = 60_000;
/** @type {Set<Call>} */
const waiters = new Set();
/** A stored response has this header if only the fact that there was one is kept. Gates use the same name. */
export const NOT_KEPT = "onceward-answer-not-kept";

/** @type {(status: number) => Stored} The stored response of work whose result can't be kept. */
export const notKept = (status) => ({ status: status >= 100 && status < 600 ? status : 500, headers: { [NOT_KEPT]: "true" } });

/** @type {(names: { account: string, key: string }) => string} */
const nameOf = ({ account, key }) => `the idempotency key ${JSON.stringify(key)} of the account ${JSON.stringify(account)}`;

/** @type {(begin: Begin, waitMs: number) => Call} */
const beginCall = (begin, waitMs) => callOnKey("/v1/idempotency/begin", { ...begin, wait_ms: waitMs }, begin.account, waitMs);

/**
 * Begins a key, and waits up to `waitMs` for another attempt to end. Each call to the nodes has `deadlineMs`.
 * @param {Nodes} nodes
 * @param {Begin} fields
 * @param {number} waitMs
 * @param {number} deadlineMs
 * @returns {Promise<NodeResponse>}
 */
export async function acquire(nodes, fields, waitMs, deadlineMs) {
  const begin = { ...fields, attempt_id: crypto.randomUUID() };
  const end = performance.now() + waitMs;
  const [abandon, describe] = [abandonById(nodes, begin), () => `the release of ${nameOf(begin)}, which may have been taken`];
  for (let stepMs = 0, mayHaveApplied = false; ; ) {
    const isCrowded = stepMs > 0 && waiters.size >= WAITERS_MAX;
    if (isCrowded) await sleep(Math.min(stepMs, POLL_CROWDED_MS));
    const call = beginCall(begin, isCrowded ? 0 : stepMs);
    if (call.waitMs > 0) waiters.add(call);
    else call.batchRoute = BEGINS;
    const response = await nodes.request(call, deadlineMs).finally(() => waiters.delete(call)).catch((error) => {
      if (mayHaveApplied || call.mayHaveApplied) nodes.backlog.addDoubtful(abandon, describe);
      throw error;
    });
    mayHaveApplied ||= call.mayHaveApplied;
    stepMs = Math.floor(Math.min(end - performance.now(), WAIT_STEP_MS));
    if (response.json.code === "in_progress" && stepMs > 0) {
      await sleep(POLL_MIN_MS);
      continue;
    }
    if (response.ok || !mayHaveApplied) return response;
    await nodes.backlog.persist(abandon, describe, deadlineMs).catch(() => {});
    // The key may have been indeterminate because of this attempt alone. Then a retry finds it free.
    if (response.json.code === "indeterminate") throw new Unavailable("the lease of the key may have ended before a node confirmed it");
    return response;
  }
}

/** @type {(nodes: Nodes, begin: Begin) => Step<NodeResponse>} Frees the key if this attempt has it, and keeps a late `begin` from taking it. */
const abandonById = (nodes, { account, key, attempt_id: id }) => (deadlineMs, signal) =>
  nodes.request(callOnKey("/v1/idempotency/abandon", { account, key, attempt_id: id }, account), deadlineMs, signal);

/** A key that an attempt holds. */
export class HeldKey {
  #nodes;
  #deadlineMs;
  /** @type {Set<Promise<NodeResponse>>} The calls of `extend` that are in flight. */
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
    const extension = this.#nodes.request(this.#call("extend", { lease_ms: leaseMs }), this.#deadlineMs);
    this.#extensions.add(extension);
    return extension.finally(() => this.#extensions.delete(extension));
  }

  /** Frees the key. It retires the attempt's id, so that a `begin` that is still on its way can't take the key again. */
  async abandon() {
    // A key that isn't freed follows `on_lease_expiry`, which is safe.
    const [nodes, call] = [this.#nodes, this.#call("abandon", { retire: true })];
    await nodes.backlog.persist((deadlineMs, signal) => nodes.request(call, deadlineMs, signal), () => `the release of ${nameOf(this.names)}`, this.#deadlineMs).catch(() => {});
  }

  /**
   * Stores the response, and publishes the messages.
   * @param {Stored} stored
   * @param {Message[]} messages
   * @returns {Promise<boolean>} It is false if the node has refused the response.
   */
  complete(stored, messages) {
    const left = [...messages];
    const describe = () => `the response of ${nameOf(this.names)}, with the status ${stored.status} and the events ${JSON.stringify(left.map(({ eventType }) => eventType))}`;
    return this.#nodes.backlog.persist((deadlineMs, signal) => this.#tryComplete(stored, left, deadlineMs, signal), describe, this.#deadlineMs);
  }

  /**
   * Leaves out the messages that a node's error names, and a response that the node can't store. Any other refusal is thrown.
   * @param {Stored} stored
   * @param {Message[]} messages Those that are left out are removed from it.
   * @param {number} deadlineMs
   * @param {AbortSignal} signal
   * @returns {Promise<boolean>}
   */
  async #tryComplete(stored, messages, deadlineMs, signal) {
    const [{ account }, key] = [this.names, JSON.stringify(this.names.key)];
    for (let isKept = true; ; ) {
      const response = await this.#sendCompletion({ response: stored, messages: messages.map((message) => withApplication(message, account)) }, deadlineMs, signal);
      if (response.status === 200) return isKept;
      const error = refusal(response);
      const fields = Array.isArray(response.json.errors) ? response.json.errors.map(({ field }) => String(field)) : [];
      const named = messages.filter((_, at) => fields.some((field) => field.startsWith(`messages[${at}]`)));
      if (named.length > 0) {
        for (const message of named) {
          console.error(`onceward: the event ${message.eventType} of ${nameOf(this.names)} is not published: ${error.message}; its payload: ${JSON.stringify(message.payload)}`);
          messages.splice(messages.indexOf(message), 1);
        }
      } else if (isKept && [400, 413].includes(response.status) && response.isFromNode) {
        console.warn(`onceward: the response of the idempotency key ${key} is not kept: ${error.message}`);
        stored = notKept(stored.status);
        isKept = false;
      } else {
        throw error;
      }
    }
  }

  /**
   * @param {{ response: Stored, messages: unknown[] }} completion
   * @param {number} deadlineMs
   * @param {AbortSignal} signal
   * @returns {Promise<NodeResponse>}
   */
  async #sendCompletion(completion, deadlineMs, signal) {
    const [nodes, { body = "", ...head }] = [this.#nodes, completion.response];
    // A raw body would replace a lone surrogate. In JSON, the node sees it and refuses it.
    const isLongText = body.length > BATCHED_CHARS_MAX && !head.body_encoding && body.isWellFormed();
    if (isLongText && performance.now() >= nodes.rawRefusedUntil) {
      const response = await nodes.request(this.#call("complete", { ...completion, response: head }).append(body), deadlineMs, signal);
      if (response.status < 400 || response.isFromNode) return response;
      nodes.rawRefusedUntil = performance.now() + RETRY_RAW_AFTER_MS;
    }
    const call = this.#call("complete", completion);
    // The deliveries of its messages belong to the trace of the call, and a batch has only one.
    const needsTrace = completion.messages.length > 0 && (hasTracing() || nodes.hasOwnFetch);
    if (call.body.length <= BATCHED_CHARS_MAX && !needsTrace) call.batchRoute = COMPLETIONS;
    return await nodes.request(call, deadlineMs, signal);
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
