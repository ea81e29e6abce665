// The attempt that holds the key of a request while its handler runs, or without a key only its transaction. This file knows no framework.

import { isFenced, RENEW_MAX_MS } from "../attempts.js";
import { shared } from "../copies.js";
import { Outbox } from "../messages.js";
import { withDefaults } from "../options.js";
import { isConflict } from "../receipts/errors.js";
import { Receipt } from "../receipts/receipt.js";
import { noteStatus } from "./admission.js";
import { originOf } from "./origins.js";
import { HANDLER_FAILED, IN_PROGRESS, problem } from "./replies.js";
import { toStored } from "./stored.js";

/** @import { Attempt } from "../../index.js" */
/** @import { HeldKey, Stored } from "../attempts.js" */
/** @import { Work } from "../receipts/work.js" */
/** @import { Options } from "./idempotency.js" */
/** @import { HeaderList, Reply } from "./replies.js" */

/** These statuses tell the client to send the same request, with the same key, to another URL. */
const REDIRECTS = [307, 308];
const STREAM = /^(text\/event-stream|application\/(x-ndjson|ndjson|jsonl|json-seq|stream\+json))\b/i;
const NOT_STORED = problem(504, "outcome_unknown", "the request was handled, but its answer is not stored yet: send it again with the same Idempotency-Key");
const AGAIN = ": send it again with the same Idempotency-Key";
/** @type {(advice: string) => Reply} */
const conflict = (advice) => problem(409, "in_progress", `the request met another one, and was rolled back${advice}`, 1_000);
/** @type {(advice: string) => Reply} */
const commitUnknown = (advice) => problem(504, "outcome_unknown", `the request may or may not have been committed${advice}`);

/** @returns {Reply} A 500 that replaces a thrown redirect or success, because its work is rolled back. */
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
  /** @type {HeldKey | undefined} */
  #held;
  #request;
  #options;
  #route;
  #stopRenewing;
  #receipt;
  #timeout;
  #outbox = new Outbox();
  #isReleased = false;
  #isReleasedOnFailure = false;
  #isKept = false;
  #hasEnded = false;
  /** @type {any} The constructor makes it a getter. */
  transaction;
  /** @type {unknown} What the handler has thrown, if the framework reports it. */
  error;
  /** @type {PromiseWithResolvers<void>} */
  #ending = Promise.withResolvers();
  ended = this.#ending.promise;

  /**
   * @param {object} request
   * @param {HeldKey | string | undefined} held The key, or for a request without one its account.
   * @param {Options} options
   * @param {string} route The method and the path.
   * @param {Work} [receipt] It is open.
   */
  constructor(request, held, options, route, receipt) {
    this.#held = typeof held === "object" ? held : undefined;
    const names = /** @type {HeldKey["names"]} */ (this.#held?.names ?? { account: held });
    this.account = names.account;
    this.key = names.key;
    this.token = names.token;
    // A getter of the class would be missing from `{ ...attempt }`.
    Object.defineProperty(this, "transaction", { enumerable: true, get: () => this.#requestTransaction() });
    this.#request = request;
    this.#options = options;
    this.#route = route;
    this.#stopRenewing = this.#held?.renew(options.leaseMs, RENEW_MAX_MS);
    this.#receipt = receipt;
    this.hasReceipt = receipt !== undefined;
    // A handler that never responds must not keep its connection and its locks.
    if (receipt) this.#timeout = setTimeout(() => this.finish(500, [], undefined), RENEW_MAX_MS);
    this.#timeout?.unref?.();
    attempts.set(originOf(request), this);
  }

  get options() {
    return this.#options;
  }

  /** @type {(contentType: unknown) => boolean} Without a key nothing is stored, so what a client reads piece by piece needn't wait. */
  passesAtOnce(contentType) {
    return this.key === undefined && STREAM.test(String(contentType));
  }

  #requestTransaction() {
    if (this.#receipt) this.#receipt.isRequested = true;
    return this.#receipt?.transaction.binding;
  }

  /** @type {Attempt["publish"]} */
  publish(eventType, payload, options) {
    if (this.#hasEnded) throw new Error("the response of this attempt is already stored; publish events before the handler answers");
    // An account that turns out to be undefined must not send the event to the caller.
    const account = options && "account" in options ? options.account : this.account;
    withDefaults(options, { account });
    if (!this.#receipt && String(account) !== this.account) throw new TypeError("an event for another account needs the option database");
    this.#outbox.add(eventType, payload, account);
  }

  release() {
    this.#isReleased = true;
  }

  /** For the error of an inner layer. If the application catches it and reports a success, that is stored. */
  releaseOnFailure() {
    this.#isReleasedOnFailure = true;
  }

  keep() {
    this.#isKept = true;
  }

  /**
   * Ends the attempt. With `undefined`, the client gets the handler's response, and no retry can get another one.
   * @param {number} status
   * @param {HeaderList} headers
   * @param {Uint8Array | undefined} body It is missing if it is too large or broke off.
   * @returns {Promise<Reply | undefined>}
   */
  async finish(status, headers, body) {
    if (this.#receipt && this.#hasEnded) return HANDLER_FAILED;
    this.#hasEnded = true;
    if (this.#isReleasedOnFailure && status >= 400) this.release();
    // Frameworks turn exceptions into responses, and half of the work may be done by then.
    const hasFailed = this.#receipt !== undefined && (this.#isKept ? status >= 500 : status >= 400 || this.error !== undefined);
    const didNothing = this.#isReleased || REDIRECTS.includes(status) || (this.#options.frees.includes(status) && !this.#isKept);
    // Most handlers that respond with 4xx have refused the request before their first query.
    if (this.#held && !didNothing && (status < 400 || status >= 500)) this.#receipt?.warnIfUnused(`the handler of ${this.#route} has not used attempt.transaction`);
    const frees = hasFailed || didNothing;
    if (this.#outbox.messages.length > 0 && (frees || status >= 500)) {
      console.warn(`onceward: the events of a request that was answered with ${status} are not published`);
      this.#outbox = new Outbox();
    }
    try {
      if (this.#receipt) {
        const reply = await this.#end(this.#receipt, frees ? undefined : toStored(status, headers, body));
        return reply ?? (hasFailed && status < 400 && !this.#isReleased ? thrownSuccess() : undefined);
      }
      await (frees ? this.#held?.abandon() : this.#held?.complete(toStored(status, headers, body), this.#outbox.messages));
      return undefined;
    } catch (error) {
      // Another attempt took over, or a person settled the key. That response counts.
      if (isFenced(error)) return IN_PROGRESS;
      console.warn(`onceward: the response of the idempotency key ${JSON.stringify(this.key)} is not stored yet: ${error}`);
      noteStatus(this.#request, status);
      return NOT_STORED;
    } finally {
      this.#stopRenewing?.();
      clearTimeout(this.#timeout);
      this.#ending.resolve();
    }
  }

  /**
   * @param {Work} receipt
   * @param {Stored | undefined} response Without one, the transaction is rolled back.
   * @returns {Promise<Reply | undefined>}
   */
  async #end(receipt, response) {
    const advice = this.#held ? AGAIN : "";
    try {
      await (response ? receipt.commit(response, this.#outbox.messages) : receipt.discard());
    } catch (error) {
      if (isConflict(error)) return conflict(advice);
      console.error(`onceward: the commit of ${this.#held ? `the idempotency key ${JSON.stringify(this.key)}` : this.#route} has failed: ${error}`);
      return receipt.mayBeCommitted(error) ? commitUnknown(advice) : HANDLER_FAILED;
    }
    if (!response) return receipt.transaction.pooled?.hasConflict || isConflict(this.error) ? conflict(advice) : undefined;
    if (!(receipt instanceof Receipt)) return undefined;
    // The receipt is the truth, so the response needn't wait for the cluster.
    if (receipt.sender) receipt.sender.completeSoon(() => receipt.complete(response));
    else await receipt.complete(response);
    return undefined;
  }
}
