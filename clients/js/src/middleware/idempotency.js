// Decides whether a request with an `Idempotency-Key` reaches its handler. This file knows no framework.

import { acquire, HeldKey } from "../attempts.js";
import { fromLatin1, textOf, utf8 } from "../bytes.js";
import { rareLog } from "../log.js";
import { refusal } from "../nodes.js";
import { withDefaults } from "../options.js";
import { leaseExpiryOf } from "../receipts/options.js";
import { Receipt, stopwatch } from "../receipts/receipt.js";
import { keepSwept } from "../receipts/sweeper.js";
import { Work } from "../receipts/work.js";
import { waive } from "./admission.js";
import { attemptOf, pendingAttempts, RunningAttempt } from "./attempt.js";
import { Fingerprinter } from "./fingerprint.js";
import { checkScope, expectType, isStatusList, nameOf, nodesOf } from "./options.js";
import { keyHeaders } from "./origins.js";
import { IN_PROGRESS, invalid, problem, Reply, unavailable } from "./replies.js";
import { replay } from "./stored.js";

/** @import { IdempotencyOptions, ReceiptOptions, Onceward } from "../../index.js" */
/** @import { Source } from "../receipts/transaction.js" */
/** @import { NodeResponse } from "../response.js" */

/**
 * A request, independent of its framework. `body` may stop reading once there are more bytes than `bytesMax`.
 * @typedef {object} Incoming
 * @property {string} method
 * @property {string} target The path and the query.
 * @property {(name: string) => string | undefined} header The lines of a header are joined with commas.
 * @property {(name: string) => boolean} [isRepeated] Whether a header has several lines, if the server tells.
 * @property {(bytesMax: number) => Promise<Uint8Array | Reply>} body
 * @property {(onRead: () => void) => () => void} watchUnparsed Until its result is called, it reports each read of
 * something that only a later parser fills in.
 */

/** @typedef {Required<Omit<IdempotencyOptions<any>, "fingerprint">> & Pick<IdempotencyOptions<any>, "fingerprint"> & ReceiptOptions} Options */

const SAFE_METHODS = ["GET", "HEAD", "OPTIONS", "TRACE"];

/** @type {Options} */
const DEFAULTS = {
  account: () => undefined,
  when: () => true,
  scope: "",
  required: false,
  keyHeader: "Idempotency-Key",
  fingerprint: undefined,
  leaseMs: 30_000,
  ttlMs: 86_400_000,
  waitMs: 5_000,
  onLeaseExpiry: "hold",
  frees: [401, 429],
  maxBodyBytes: 1 << 20,
  database: undefined,
};
/** A receipt keeps a second attempt out by itself, so a retry needn't wait long for a dead process. */
const WITH_DATABASE = { ...DEFAULTS, required: true, leaseMs: 5_000 };

/** @type {(options: Options) => Record<string, unknown>} Returns the options that two layers on one request must agree on, as values that `===` can compare. */
const comparable = (options) => ({
  ...options,
  account: undefined,
  when: undefined,
  required: undefined,
  scope: String(options.scope ?? ""),
  keyHeader: options.keyHeader.toLowerCase(),
  frees: [...new Set(options.frees)].sort().join(),
});

/** @type {(incoming: Incoming) => string} */
const routeOf = ({ method, target }) => `${method} ${target.split("?")[0]}`;

const MISSING = invalid("Idempotency-Key is missing: send one that is new for each operation, and the same again with each retry");

/** @type {Record<string, Reply>} */
const REFUSALS = {
  in_progress: IN_PROGRESS,
  indeterminate: problem(409, "indeterminate", "an earlier request with this Idempotency-Key ended without an answer: it may or may not have been done, and a person must decide"),
  fingerprint_mismatch: problem(422, "fingerprint_mismatch", "Idempotency-Key is already used: it belongs to a request with another method, path or body"),
};

/** @template {object} R The framework's request. */
export class KeyHandler {
  #nodes;
  #options;
  #fingerprinter;
  #log = rareLog("error");
  #hasSeenRequest = false;

  /**
   * @param {Onceward} onceward
   * @param {IdempotencyOptions<R> & ReceiptOptions} options
   */
  constructor(onceward, options) {
    this.#nodes = nodesOf(onceward);
    this.#options = withDefaults(options, options?.database ? WITH_DATABASE : DEFAULTS);
    const { leaseMs, ttlMs, waitMs, frees, maxBodyBytes, scope, keyHeader } = this.#options;
    if (typeof options?.account !== "function") throw new TypeError("account must be a function that says whose request it is");
    expectType(this.#options, "function", ["when", "fingerprint"]);
    expectType(this.#options, "boolean", ["required"]);
    checkScope(scope);
    // Proxies drop headers with other characters.
    if (!(typeof keyHeader === "string" && /^[a-z\d-]+$/i.test(keyHeader))) throw new TypeError('keyHeader must be a name of letters, digits and hyphens, like "X-Idempotency-Key"');
    this.keyHeader = keyHeader.toLowerCase();
    keyHeaders.add(this.keyHeader);
    if (!isStatusList(frees)) throw new TypeError("frees must be a list of statuses, like [401, 429]");
    if (!(typeof waitMs === "number" && waitMs >= 0)) throw new RangeError("waitMs must be a number of at least 0");
    if (!(typeof maxBodyBytes === "number" && maxBodyBytes >= 0)) throw new RangeError("maxBodyBytes must be a number of at least 0");
    this.#options.onLeaseExpiry = leaseExpiryOf(options);
    if (!(Number.isInteger(leaseMs) && leaseMs >= 100 && leaseMs <= 3_600_000)) throw new RangeError("leaseMs must be a whole number from 100 to 3600000");
    if (!(Number.isInteger(ttlMs) && ttlMs >= 1_000 && ttlMs <= 31_536_000_000)) throw new RangeError("ttlMs must be a whole number from 1000 to 31536000000");
    this.#fingerprinter = new Fingerprinter(scope, this.#options.fingerprint);
  }

  /**
   * Returns the attempt if the handler is to run under a key, and `undefined` if the middleware leaves the request
   * alone.
   * @param {R} request
   * @param {Incoming} incoming
   * @returns {Promise<RunningAttempt | Reply | undefined>}
   */
  begin(request, incoming) {
    if (this.#options.database && !this.#hasSeenRequest) keepSwept({ nodes: this.#nodes, database: this.#options.database });
    this.#hasSeenRequest = true;
    const begun = this.#begin(request, incoming).then(
      async (outcome) => {
        if (!(outcome instanceof Reply)) return outcome;
        await waive(request);
        return naming(this.#options.keyHeader, outcome);
      },
      (error) => waive(request).then(() => Promise.reject(error)),
    );
    if (incoming.header(this.keyHeader) !== undefined && !pendingAttempts.has(request)) {
      const ended = begun.then((outcome) => (outcome instanceof RunningAttempt ? outcome.ended : undefined), () => {});
      pendingAttempts.set(request, ended.then(() => void pendingAttempts.delete(request)));
    }
    return begun;
  }

  /**
   * @param {R} request
   * @param {Incoming} incoming
   * @returns {Promise<RunningAttempt | Reply | undefined>}
   */
  async #begin(request, incoming) {
    const { required, when, database } = this.#options;
    const outer = attemptOf(request);
    const isKeyed = outer?.key !== undefined || required || incoming.header(this.keyHeader) !== undefined;
    if (SAFE_METHODS.includes(incoming.method) || !(isKeyed || database) || !(await when(request))) return undefined;
    if (outer === undefined) return await (isKeyed ? this.#take(request, incoming) : this.#transact(request, incoming));
    if (outer.key === undefined && required && incoming.header(this.keyHeader) === undefined) return MISSING;
    try {
      return void (await this.#checkAgainst(outer, request, incoming));
    } catch (error) {
      outer.releaseOnFailure();
      throw error;
    }
  }

  /**
   * A request has one attempt. This throws unless that of an outer layer is the one that this layer would begin.
   * @param {RunningAttempt} outer
   * @param {R} request
   * @param {Incoming} incoming
   */
  async #checkAgainst(outer, request, incoming) {
    const [own, other] = [this.#options, outer.options].map(comparable);
    const differences = Object.keys(own).filter((name) => own[name] !== other[name]);
    if (nameOf(await this.#options.account(request), "account") !== outer.account) differences.unshift("account");
    if (differences.length === 0) return;
    throw new Error(`onceward: ${routeOf(incoming)} has two layers of idempotency that differ in ${differences.join(", ")}: give the outer layer a when that leaves this route out`);
  }

  /**
   * @param {R} request
   * @param {Incoming} incoming
   * @returns {Promise<RunningAttempt | Reply>}
   */
  async #take(request, incoming) {
    const names = await this.#names(request, incoming);
    if (names instanceof Reply) return names;
    const { scope, leaseMs, ttlMs, waitMs, onLeaseExpiry, maxBodyBytes, database } = this.#options;
    const tooLarge = () => problem(413, "too_large", `with an Idempotency-Key, the body may have ${maxBodyBytes} bytes`);
    if (Number(incoming.header("content-length")) > maxBodyBytes) return tooLarge();
    const body = await incoming.body(maxBodyBytes);
    if (body instanceof Reply) return body;
    if (body.length > maxBodyBytes) return tooLarge();

    const fingerprint = await this.#fingerprinter.of(request, incoming, body);
    const begin = { ...names, fingerprint, lease_ms: leaseMs, ttl_ms: ttlMs, on_lease_expiry: onLeaseExpiry };
    const [{ deadlineMs }, ageMs] = [this.#nodes, stopwatch()];
    const response = await acquire(this.#nodes, begin, waitMs, deadlineMs).catch((error) => this.#notBegun(error));
    if (response instanceof Reply) return response;
    if (response.status === 200) return replay(response.json.response, incoming.header("origin"));
    if (response.status !== 201) return refused(response) ?? this.#notBegun(refusal(response));
    const held = new HeldKey(this.#nodes, names, response.json.token, deadlineMs);
    const receipt = database && new Receipt({ nodes: this.#nodes, database }, held, String(scope ?? ""), begin, ageMs);
    const found = await receipt?.open().catch((error) => this.#notBegun(error));
    if (found === undefined) return new RunningAttempt(request, held, this.#options, routeOf(incoming), receipt);
    return found instanceof Reply ? found : typeof found === "string" ? REFUSALS[found] : replay(found, incoming.header("origin"));
  }

  /**
   * Gives a request without a key its transaction. That needs no node.
   * @param {R} request
   * @param {Incoming} incoming
   * @returns {Promise<RunningAttempt | Reply>}
   */
  async #transact(request, incoming) {
    const account = nameOf(await this.#options.account(request), "account");
    const work = new Work({ nodes: this.#nodes, database: /** @type {Source} */ (this.#options.database) });
    try {
      await work.open();
    } catch (error) {
      this.#log(`a transaction can't begin: ${error}`);
      return unavailable("the request can't be handled now");
    }
    return new RunningAttempt(request, account, this.#options, routeOf(incoming), work);
  }

  /**
   * @param {R} request
   * @param {Incoming} incoming
   * @returns {Promise<{ account: string, key: string } | Reply>}
   */
  async #names(request, { header, isRepeated }) {
    const { account: accountOf } = this.#options;
    const given = header(this.keyHeader);
    if (given === undefined) return MISSING;
    if (isRepeated?.(this.keyHeader) || isJoined(given)) return invalid("the request has more than one Idempotency-Key");
    const key = textOf(fromLatin1(given));
    if (key === undefined) return invalid("Idempotency-Key must be UTF-8");
    if (header("accept")?.startsWith("text/event-stream")) return invalid("an Idempotency-Key can't be used with event streams");
    const account = nameOf(await accountOf(request), "account");
    return account === undefined ? problem(401, "unauthorized", "the request doesn't say who calls") : { account, key };
  }

  /**
   * @param {unknown} error
   * @returns {Reply}
   */
  #notBegun(error) {
    this.#log(`an idempotency key can't be checked: ${error}`);
    return unavailable("the Idempotency-Key can't be checked now");
  }
}

/**
 * Returns whether a value is one key several times, as servers and proxies join equal lines of a header.
 * @param {string} value
 * @returns {boolean}
 */
function isJoined(value) {
  return value.includes(",") && new Set(value.split(",").map((part) => part.trim())).size === 1;
}

/**
 * Returns the reply with the app's name for the key's header. A replay stays as it is.
 * @param {string} keyHeader
 * @param {Reply} reply
 * @returns {Reply}
 */
function naming(keyHeader, reply) {
  if (reply.headers.some(([name]) => name === "idempotent-replayed")) return reply;
  return new Reply(reply.status, reply.headers, utf8(String(textOf(reply.body)).replaceAll("Idempotency-Key", keyHeader)));
}

/**
 * Returns the reply for a `begin` that was refused because of the request itself.
 * @param {NodeResponse} response
 * @returns {Reply | undefined}
 */
function refused(response) {
  if (response.json.errors?.some(({ field }) => ["key", "account"].includes(field))) {
    return invalid("Idempotency-Key and account must each be 1 to 255 bytes without control characters");
  }
  return REFUSALS[response.json.code ?? ""];
}
