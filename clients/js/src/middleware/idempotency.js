// Decides whether a request with an `Idempotency-Key` reaches its handler. This file knows no framework.

import { acquire, Held, leaseExpiryOf } from "../attempts.js";
import { digest, fromLatin1, textOf, utf8 } from "../bytes.js";
import { split } from "../multipart.js";
import { refusal } from "../nodes.js";
import { Receipt, stopwatch } from "../receipts/receipt.js";
import { separatePool } from "../receipts/separate-pool.js";
import { waive } from "./admission.js";
import { attemptOf, pendingAttempts, RunningAttempt } from "./attempt.js";
import { LayerWarnings, routeOf } from "./layers.js";
import { rareLog } from "./log.js";
import { checkScope, expectType, fingerprintBytes, isStatusList, nameOf, nodesOf, withDefaults } from "./options.js";
import { IN_PROGRESS, invalid, problem, Reply, unavailable } from "./replies.js";
import { replay } from "./stored.js";

/** @import { IdempotencyOptions, ReceiptOptions, Onceward } from "../../index.js" */
/** @import { Answer } from "../answer.js" */

/**
 * What an adapter tells about a request. `body` may stop reading once there are more bytes than `bytesMax`.
 * @typedef {object} Incoming
 * @property {string} method
 * @property {string} target The path and the query.
 * @property {(name: string) => string | undefined} header
 * @property {(bytesMax: number) => Promise<Uint8Array | Reply>} body
 */

const SAFE_METHODS = ["GET", "HEAD", "OPTIONS", "TRACE"];

/** @type {Required<IdempotencyOptions<any>> & ReceiptOptions} */
const DEFAULTS = {
  account: () => undefined,
  when: () => true,
  scope: "",
  required: false,
  keyHeader: "Idempotency-Key",
  fingerprint: () => undefined,
  leaseMs: 30_000,
  ttlMs: 86_400_000,
  waitMs: 5_000,
  onLeaseExpiry: "hold",
  frees: [401, 429],
  maxBodyBytes: 1 << 20,
  database: undefined,
};

/** @type {Record<string, Reply>} */
const REFUSALS = {
  in_progress: IN_PROGRESS,
  indeterminate: problem(409, "indeterminate", "an earlier request with this Idempotency-Key ended without an answer: it may or may not have been done, and a person must decide"),
  fingerprint_mismatch: problem(422, "fingerprint_mismatch", "Idempotency-Key is already used: it belongs to a request with another method, path or body"),
};

/** @template {object} R The framework's request. */
export class Keeper {
  #nodes;
  #options;
  #layerWarnings;
  #log = rareLog("error");
  #logFingerprint = rareLog("warn");

  /**
   * @param {Onceward} onceward
   * @param {IdempotencyOptions<R> & ReceiptOptions} options
   */
  constructor(onceward, options) {
    this.#nodes = nodesOf(onceward);
    this.#options = withDefaults(options, DEFAULTS);
    const { leaseMs, ttlMs, waitMs, frees, maxBodyBytes, scope, keyHeader } = this.#options;
    if (typeof options?.account !== "function") throw new TypeError("account must be a function that says whose request it is");
    expectType(this.#options, "function", ["when", "fingerprint"]);
    expectType(this.#options, "boolean", ["required"]);
    checkScope(scope);
    // Proxies drop headers with other characters.
    if (!(typeof keyHeader === "string" && /^[a-z\d-]+$/i.test(keyHeader))) throw new TypeError('keyHeader must be a name of letters, digits and hyphens, like "X-Idempotency-Key"');
    this.keyHeader = keyHeader.toLowerCase();
    if (!isStatusList(frees)) throw new TypeError("frees must be a list of statuses, like [401, 429]");
    if (!(typeof waitMs === "number" && waitMs >= 0)) throw new RangeError("waitMs must be a number of at least 0");
    if (!(typeof maxBodyBytes === "number" && maxBodyBytes >= 0)) throw new RangeError("maxBodyBytes must be a number of at least 0");
    this.#options.onLeaseExpiry = leaseExpiryOf(options);
    if (options.database) {
      if (options.required === false) throw new RangeError("with database, a key is required, because only its attempt has a transaction");
      this.#options.required = true;
    }
    if (!(Number.isInteger(leaseMs) && leaseMs >= 100 && leaseMs <= 3_600_000)) throw new RangeError("leaseMs must be a whole number from 100 to 3600000");
    if (!(Number.isInteger(ttlMs) && ttlMs >= 1_000 && ttlMs <= 31_536_000_000)) throw new RangeError("ttlMs must be a whole number from 1000 to 31536000000");
    this.#layerWarnings = new LayerWarnings(options);
  }

  /**
   * Returns the attempt if the handler is to run under a key, and `undefined` if the middleware leaves the request
   * alone.
   * @param {R} request
   * @param {Incoming} incoming
   * @returns {Promise<RunningAttempt | Reply | undefined>}
   */
  begin(request, incoming) {
    const begun = this.#begin(request, incoming).then((outcome) => {
      if (outcome instanceof Reply) waive(request);
      return outcome;
    });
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
    if (SAFE_METHODS.includes(incoming.method) || (incoming.header(this.keyHeader) === undefined && !required) || !(await when(request))) return undefined;
    const outer = attemptOf(request);
    if (outer === undefined) return await this.#take(request, incoming);
    if (!database || database === outer.basis.options.database) return void (await this.#layerWarnings.leavesAlone(outer, request, incoming));
    this.#layerWarnings.replaces(incoming);
    await outer.abandon();
    const outcome = await this.#take(request, incoming, outer);
    if (outcome instanceof RunningAttempt) outer.passTo(outcome);
    return outcome;
  }

  /**
   * @param {R} request
   * @param {Incoming} incoming
   * @param {RunningAttempt} [outer] The abandoned attempt of an outer layer, which has read the body.
   * @returns {Promise<RunningAttempt | Reply>}
   */
  async #take(request, incoming, outer) {
    const names = await this.#names(request, incoming, outer);
    if (names instanceof Reply) return names;
    const { scope, leaseMs, ttlMs, waitMs, onLeaseExpiry, maxBodyBytes, database } = this.#options;
    const tooLarge = () => problem(413, "too_large", `with an Idempotency-Key, the body may have ${maxBodyBytes} bytes`);
    if (Number(incoming.header("content-length")) > maxBodyBytes) return tooLarge();
    const body = outer?.basis.body ?? (await incoming.body(maxBodyBytes));
    if (body instanceof Reply) return body;
    if (body.length > maxBodyBytes) return tooLarge();

    // A retry meets the outer layer first, which would refuse another fingerprint under its account.
    const fingerprint = outer?.account === names.account ? outer.basis.fingerprint : await this.#fingerprint(request, incoming, body);
    const terms = { ...names, fingerprint, lease_ms: leaseMs, ttl_ms: ttlMs, on_lease_expiry: onLeaseExpiry };
    const [{ deadlineMs }, ageMs] = [this.#nodes, stopwatch()];
    const answer = await acquire(this.#nodes, terms, waitMs, deadlineMs).catch((error) => this.#notBegun(error));
    if (answer instanceof Reply) return answer;
    if (answer.status === 200) return replay(answer.json.response, incoming.header("origin"));
    if (answer.status !== 201) return refused(answer) ?? this.#notBegun(refusal(answer));
    const held = new Held(this.#nodes, names, answer.json.token, deadlineMs);
    const receipt = database && new Receipt(outer ? separatePool(database) : database, held, String(scope ?? ""), terms);
    const found = await receipt?.open(ageMs).catch((error) => this.#notBegun(error));
    if (found === undefined) return new RunningAttempt(request, held, { options: this.#options, body, fingerprint, route: routeOf(incoming) }, receipt);
    return found instanceof Reply ? found : typeof found === "string" ? REFUSALS[found] : replay(found, incoming.header("origin"));
  }

  /**
   * @param {R} request
   * @param {Incoming} incoming
   * @param {Uint8Array} body
   * @returns {Promise<string>}
   */
  async #fingerprint(request, { method, target, header }, body) {
    const { scope, fingerprint } = this.#options;
    let result;
    try {
      result = await fingerprint(request, body);
    } catch (error) {
      // A body that can't be parsed should get the handler's own error.
      this.#logFingerprint(`fingerprint has thrown ${Object(error).name}, so the query and the body of ${target.split("?")[0]} count`);
    }
    const own = fingerprintBytes(result);
    const head = [scope, method, own ? target.split("?")[0] : target].map(utf8);
    return await digest([...head, ...(own ? [own] : split(body, header("content-type") ?? ""))]);
  }

  /**
   * @param {R} request
   * @param {Incoming} incoming
   * @param {RunningAttempt} [outer] A retry meets its layer first, so its key counts.
   * @returns {Promise<{ account: string, key: string } | Reply>}
   */
  async #names(request, { header }, outer) {
    const { account: accountOf, keyHeader } = this.#options;
    const given = header(outer?.basis.options.keyHeader.toLowerCase() ?? this.keyHeader);
    if (given === undefined) return invalid(`${keyHeader} is missing: send one that is new for each operation, and the same again with each retry`);
    const key = textOf(fromLatin1(given));
    if (key === undefined) return invalid(`${keyHeader} must be UTF-8`);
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
 * Why a `begin` did not get the key, if the request is the reason.
 * @param {Answer} answer
 * @returns {Reply | undefined}
 */
function refused(answer) {
  if (answer.json.errors?.some(({ field }) => ["key", "account"].includes(field))) {
    return invalid("Idempotency-Key and account must each be 1 to 255 bytes without control characters");
  }
  return REFUSALS[answer.json.code ?? ""];
}
