// The attempt that holds the key of a request while its handler runs. This file knows no framework.

import { isFenced, RENEW_MAX_MS } from "../attempts.js";
import { shared } from "../copies.js";
import { isConflict } from "../receipts/errors.js";
import { rareLog } from "./log.js";
import { originOf } from "./origins.js";
import { HANDLER_FAILED, IN_PROGRESS, problem } from "./replies.js";
import { toStored } from "./stored.js";

/** @import { Attempt, IdempotencyOptions, ReceiptOptions } from "../../index.js" */
/** @import { Held, Stored } from "../attempts.js" */
/** @import { Receipt } from "../receipts/receipt.js" */
/** @import { HeaderList, Reply } from "./replies.js" */

/**
 * What a key was begun with. An inner layer of the middleware reads it.
 * @typedef {{ options: Required<IdempotencyOptions<any>> & ReceiptOptions, body: Uint8Array, fingerprint: string, route: string }} Basis
 */

/** These statuses tell the client to send the same request, with the same key, to another URL. */
const REDIRECTS = [307, 308];
const NOT_STORED = problem(504, "outcome_unknown", "the request was handled, but its answer is not stored yet: send it again with the same Idempotency-Key");
const CONFLICT = problem(409, "in_progress", "the request met another one, and was rolled back: send it again with the same Idempotency-Key", 1_000);
const COMMIT_UNKNOWN = problem(504, "outcome_unknown", "the request may or may not have been committed: send it again with the same Idempotency-Key");

const logs = { notKept: rareLog("warn"), undone: rareLog("warn") };

/** @returns {Reply} It stands for a response that would pass for a success, although its work is rolled back. */
export function thrownSuccess() {
  console.error("onceward: a handler was rolled back, because it has thrown: return a redirect instead of throwing it");
  return HANDLER_FAILED;
}

/** @type {WeakMap<object, RunningAttempt>} */
const attempts = shared("attempts", new WeakMap());

/** @type {WeakMap<object, Promise<void>>} The requests whose key is being taken or held. Each promise ends with that. */
export const pendingAttempts = shared("pendingAttempts", new WeakMap());

/** @type {(request: object) => RunningAttempt | undefined} */
export const attemptOf = (request) => attempts.get(originOf(request));

/** @implements {Attempt} */
export class RunningAttempt {
  #held;
  #basis;
  #stopRenewing;
  #receipt;
  #timeout;
  /** @type {{ eventType: string, payload: unknown }[]} */
  #messages = [];
  #isReleased = false;
  #isKept = false;
  #hasEnded = false;
  #isAbandoned = false;
  /** @type {RunningAttempt | undefined} The attempt of an inner layer that has replaced this one. */
  #successor;
  /** @type {any} The constructor makes it a getter. */
  transaction;
  /** @type {Headers | undefined} What earlier middleware sets for a replay, too, if the adapter has `Headers`. */
  earlier;
  /** @type {unknown} What the handler has thrown, if the framework tells. */
  error;
  #onEnd = () => {};
  /** @type {Promise<void>} */
  ended = new Promise((resolve) => (this.#onEnd = resolve));

  /**
   * @param {object} request
   * @param {Held} held
   * @param {Basis} basis
   * @param {Receipt} [receipt] It is open.
   */
  constructor(request, held, basis, receipt) {
    this.account = held.names.account;
    this.key = held.names.key;
    this.token = held.names.token;
    // A getter of the class would be missing from `{ ...attempt }`.
    Object.defineProperty(this, "transaction", { enumerable: true, get: () => this.#requestTransaction() });
    this.#held = held;
    this.#basis = basis;
    this.#stopRenewing = held.renew(basis.options.leaseMs, RENEW_MAX_MS);
    this.#receipt = receipt;
    this.hasReceipt = receipt !== undefined;
    // A handler that never answers must not keep its connection and its locks.
    if (receipt) this.#timeout = setTimeout(() => this.finish(500, [], undefined), RENEW_MAX_MS);
    this.#timeout?.unref?.();
    attempts.set(originOf(request), this);
  }

  get basis() {
    return this.#basis;
  }

  #requestTransaction() {
    if (this.#successor) return this.#successor.transaction;
    if (this.#receipt) this.#receipt.isRequested = true;
    return this.#receipt?.transaction.lent;
  }

  /** @type {Attempt["publish"]} */
  publish(eventType, payload) {
    if (this.#successor) return this.#successor.publish(eventType, payload);
    if (this.#hasEnded) throw new Error("the response of this attempt is already stored; publish events before the handler answers");
    this.#messages.push(JSON.parse(JSON.stringify({ eventType, payload })));
  }

  release() {
    this.#isReleased = true;
    this.#successor?.release();
  }

  keep() {
    this.#isKept = true;
    this.#successor?.keep();
  }

  /** Frees the key for an inner layer. From now on, `finish` lets every response pass. */
  async abandon() {
    if (this.#hasEnded) return;
    if (this.#receipt?.isUsed) logs.undone("an inner layer of idempotency has rolled back what was written with the outer attempt.transaction: give both layers the same database");
    [this.#isAbandoned, this.hasReceipt] = [true, false];
    this.#stopRenewing();
    clearTimeout(this.#timeout);
    await (this.#receipt?.discard() ?? this.#held.abandon());
  }

  /**
   * Middleware between two layers may have used this attempt, or kept it for the handler.
   * @param {RunningAttempt} successor
   */
  passTo(successor) {
    [this.#successor, this.account, this.token] = [successor, successor.account, successor.token];
    for (const { eventType, payload } of this.#messages) successor.publish(eventType, payload);
    if (this.#isReleased) successor.release();
    if (this.#isKept) successor.keep();
    successor.earlier = this.earlier;
    void successor.ended.then(this.#onEnd);
  }

  /**
   * Ends the attempt. With `undefined`, the client gets the handler's response, and no retry can get another one.
   * @param {number} status
   * @param {HeaderList} headers
   * @param {Uint8Array | undefined} body It is missing if it is too large or broke off.
   * @returns {Promise<Reply | undefined>}
   */
  async finish(status, headers, body) {
    if (this.#isAbandoned) return void this.#onEnd();
    if (this.#receipt && this.#hasEnded) return HANDLER_FAILED;
    this.#hasEnded = true;
    // Frameworks turn exceptions into responses, and half of the work may be done by then.
    const hasFailed = this.#receipt !== undefined && (this.#isKept ? status >= 500 : status >= 400 || this.error !== undefined);
    const isListed = this.#basis.options.frees.includes(status);
    if (isListed && this.#isKept && !this.#isReleased) logs.notKept(`keep() has no effect on a response with ${status}: take that status out of the option frees`);
    const didNothing = this.#isReleased || REDIRECTS.includes(status) || isListed;
    // Most handlers that answer 4xx have refused the request before their first query.
    if (!didNothing && (status < 400 || status >= 500)) this.#receipt?.warnIfUnused(`the handler of ${this.#basis.route} has not used attempt.transaction`);
    const frees = hasFailed || didNothing;
    if (this.#messages.length > 0 && (frees || status >= 500)) {
      console.warn(`onceward: the events of a request that was answered with ${status} are not published`);
      this.#messages = [];
    }
    try {
      if (this.#receipt) {
        const reply = await this.#end(this.#receipt, frees ? undefined : toStored(status, headers, body));
        return reply ?? (hasFailed && status < 400 && !this.#isReleased ? thrownSuccess() : undefined);
      }
      await (frees ? this.#held.abandon() : this.#held.complete(toStored(status, headers, body), this.#messages));
      return undefined;
    } catch (error) {
      // Another attempt took over, or a person settled the key. That response counts.
      if (isFenced(error)) return IN_PROGRESS;
      console.warn(`onceward: the response of the idempotency key ${JSON.stringify(this.key)} is not stored yet: ${error}`);
      return NOT_STORED;
    } finally {
      this.#stopRenewing();
      clearTimeout(this.#timeout);
      this.#onEnd();
    }
  }

  /**
   * @param {Receipt} receipt
   * @param {Stored | undefined} response Without one, the transaction is rolled back.
   * @returns {Promise<Reply | undefined>}
   */
  async #end(receipt, response) {
    try {
      await (response ? receipt.commit(response, this.#messages) : receipt.discard());
      return !response && (receipt.transaction.pooled?.hasConflict || isConflict(this.error)) ? CONFLICT : undefined;
    } catch (error) {
      if (isConflict(error)) return CONFLICT;
      console.error(`onceward: the commit of the idempotency key ${JSON.stringify(this.key)} has failed: ${error}`);
      return receipt.mayBeCommitted(error) ? COMMIT_UNKNOWN : HANDLER_FAILED;
    }
  }
}
