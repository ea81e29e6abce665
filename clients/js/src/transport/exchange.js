// One request to one node and its response, under a timeout that pauses while the event loop is blocked.
//
// The timeout is a number of ticks of a timer, not a time on the clock. The event loop reads its sockets between any
// two ticks, and a stall of any length is one tick. So a response that has arrived is never taken for silence.

import { clearInterval, setInterval } from "#clock";
import { concat } from "../bytes.js";
import { TIMER_MAX_MS } from "../retries.js";
import { failureOf } from "./failures.js";

/** @import { Node } from "./node.js" */
/** @import { Failure } from "./failures.js" */
/** @import { Trace } from "./tracing.js" */

/** @typedef {{ method: string, path: string, body?: string, contentType?: string, waitMs?: number, isProbe?: boolean, trace?: Trace }} Outgoing */

/**
 * `send` reports the response or the error to the exchange, and returns a function that aborts the request. `close` ends the idle connections.
 * @typedef {{ send: (request: Outgoing, headers: Record<string, string>, exchange: Exchange) => () => void, close: () => void }} Transport
 */

/**
 * `onEnd` is called once, and nothing is called after it. With `onData`, the exchange keeps only the chunks for which
 * that returns false.
 * @typedef {object} Listener
 * @property {(exchange: Exchange) => void} onEnd
 * @property {(chunk: Uint8Array, exchange: Exchange) => boolean} [onData]
 */

/** The ticks of a timeout. Even a busy event loop connects, completes a TLS handshake and reads in this many turns. */
const TICKS = 20;
/** After this many ticks without a response, other nodes are tried first. */
const OVERDUE_TICKS = 2;

export class Exchange {
  /** The HTTP status, or 0 until the headers have arrived. */
  status = 0;
  /** @type {Record<string, string>} */
  headers = {};
  /** @type {Failure | undefined} Why the exchange has ended without a whole response. */
  failure;
  /** While the lookup of the name waits for a thread of this process, a timeout says nothing about the node. */
  waitsForThread = false;
  isOverdue = false;
  #hasToken = false;
  /** @type {Uint8Array[]} */
  #chunks = [];
  #ticks = 0;
  #ownTicks = 0;
  #hasEnded = false;
  #abort = () => {};
  #signsBefore;
  #listener;
  #timer;

  /**
   * @param {Node} node
   * @param {Outgoing} request
   * @param {number} timeoutMs
   * @param {Listener} listener
   */
  constructor(node, request, timeoutMs, listener) {
    this.node = node;
    this.#listener = listener;
    this.#signsBefore = node.health.signsOfLife;
    /** A probe gets a new connection, and doesn't keep the process alive. */
    this.isProbe = request.isProbe === true;
    const { waitMs = 0 } = request;
    this.#timer = setInterval(() => this.#tick(timeoutMs + waitMs, waitMs === 0 && !this.isProbe), Math.min(Math.ceil((timeoutMs + waitMs) / TICKS), TIMER_MAX_MS));
    if (this.isProbe) this.#timer.unref?.();
    const authorization = node.authorization();
    if (typeof authorization !== "object") this.#send(request, timeoutMs, authorization);
    else authorization.then((header) => this.#send(request, timeoutMs, header), (error) => this.onEnd({ kind: "own", reason: error.message, cause: error }));
  }

  /** Whether the request may have reached a node. */
  get mayHaveArrived() {
    return this.#hasToken && this.failure?.kind !== "unreachable";
  }

  /** Whether a node has made the response, and not a proxy in front of it. */
  get isFromNode() {
    return this.headers["onceward-node"] !== undefined;
  }

  /** Whether the response shows that a node is alive. A proxy's 5xx doesn't. */
  get isSignOfLife() {
    return this.status > 0 && (this.status < 500 || this.isFromNode);
  }

  /** Whether the node has sent anything since this exchange began, on any connection. */
  get isNodeAlive() {
    return this.node.health.signsOfLife !== this.#signsBefore;
  }

  /** @returns {Uint8Array} */
  get body() {
    return this.#chunks.length === 1 ? this.#chunks[0] : concat(this.#chunks);
  }

  /**
   * @param {number} status
   * @param {Record<string, string>} headers
   */
  onHead(status, headers) {
    this.status = status;
    this.headers = headers;
    this.#noteActivity();
  }

  /** @param {Uint8Array} chunk */
  onData(chunk) {
    if (this.#hasEnded) return;
    this.#noteActivity();
    if (!this.#listener.onData?.(chunk, this)) this.#chunks.push(chunk);
  }

  /** @param {unknown} error */
  onError(error) {
    this.onEnd(failureOf(error));
  }

  /** @param {Failure} [failure] */
  onEnd(failure) {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    this.failure = failure;
    clearInterval(this.#timer);
    if (this.isOverdue) this.node.health.overdue--;
    this.#listener.onEnd(this);
  }

  /**
   * @param {Outgoing} request
   * @param {number} timeoutMs
   * @param {string | undefined} authorization
   */
  #send(request, timeoutMs, authorization) {
    if (this.#hasEnded) return;
    this.#hasToken = true;
    try {
      const send = () => this.node.transport.send(request, this.node.headersFor(request, timeoutMs, authorization), this);
      this.#abort = request.trace ? request.trace.run(send) : send();
    } catch (error) {
      void Promise.resolve().then(() => this.onError(error));
    }
  }

  #noteActivity() {
    if (this.isSignOfLife) this.node.health.markAlive();
  }

  /**
   * @param {number} timeoutMs
   * @param {boolean} isUrgent False for a probe or a long poll, which is never overdue.
   */
  #tick(timeoutMs, isUrgent) {
    if (this.waitsForThread || !this.#hasToken) {
      const missing = this.#hasToken ? "its name was not looked up" : "the function token has not returned";
      if (++this.#ownTicks === TICKS) this.#timeOut("own", `${missing} in ${Math.round(timeoutMs)} ms`);
      return;
    }
    if (++this.#ticks === OVERDUE_TICKS && isUrgent && this.status === 0) {
      this.isOverdue = true;
      this.node.health.overdue++;
    }
    if (this.#ticks < TICKS) return;
    if (!this.isNodeAlive) this.node.health.noteSilence(timeoutMs);
    this.#timeOut(this.isNodeAlive ? "slow" : "silent", `no answer in ${Math.round(timeoutMs)} ms`);
  }

  /**
   * @param {Failure["kind"]} kind
   * @param {string} reason
   */
  #timeOut(kind, reason) {
    this.#abort();
    this.onEnd({ kind, reason, cause: new DOMException(reason, "TimeoutError") });
  }
}
