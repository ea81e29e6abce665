// One request to one node and its response, under a timeout that runs only while this process listens.
//
// The timeout is a number of ticks of a timer, not a time on the clock. The event loop reads its sockets between any
// two ticks, and a stall of any length is one tick. So a response that has arrived is never taken for silence.

import { concat } from "../bytes.js";
import { failureOf } from "./failures.js";

/** @import { Node } from "./node.js" */
/** @import { Failure } from "./failures.js" */

/** @typedef {{ method: string, path: string, body?: string, waitMs?: number }} Outgoing */

/**
 * Sends a request, and tells the exchange what follows. It returns a function that aborts the request.
 * @typedef {(request: Outgoing, headers: Record<string, string>, exchange: Exchange) => () => void} Send
 */

/**
 * `onEnd` is called once, and nothing is called after it. With `onData`, the exchange keeps only the chunks for which
 * that returns false.
 * @typedef {object} Listener
 * @property {(exchange: Exchange) => void} onEnd
 * @property {(chunk: Uint8Array, exchange: Exchange) => boolean} [onData]
 * @property {() => void} [onOverdue]
 */

/** The ticks of a timeout. They are also enough turns of a busy event loop to connect, shake hands and read. */
const TICKS = 20;
/** After this many ticks without a response, other nodes are asked first. */
const OVERDUE_TICKS = 2;
/** A timer with a longer delay fires at once. */
const TIMER_MAX_MS = 2 ** 31 - 1;

export class Exchange {
  /** It is 0 until the head of the response has come. */
  status = 0;
  /** @type {Record<string, string>} */
  headers = {};
  /** @type {Failure | undefined} It is set if the exchange has ended without a whole response. */
  failure;
  /** The lookup of the node's name has a timeout of its own, which says nothing about the node. */
  isResolving = false;
  isOverdue = false;
  /** @type {Uint8Array[]} */
  #chunks = [];
  #ticks = 0;
  #lookupTicks = 0;
  #hasEnded = false;
  #abort = () => {};
  #heardBefore;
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
    this.#heardBefore = node.heard;
    const { waitMs = 0 } = request;
    this.#timer = setInterval(() => this.#tick(timeoutMs + waitMs, waitMs === 0), Math.min(Math.ceil((timeoutMs + waitMs) / TICKS), TIMER_MAX_MS));
    try {
      this.#abort = node.send(request, node.headersFor(request, timeoutMs), this);
    } catch (error) {
      queueMicrotask(() => this.onError(error));
    }
  }

  /** Whether a node has made the response, and not a proxy before it. */
  get isFromNode() {
    return this.headers["onceward-node"] !== undefined;
  }

  /** Whether the node has sent anything since this exchange began, on any connection. */
  get isNodeAlive() {
    return this.node.heard !== this.#heardBefore;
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
    this.#hear();
  }

  /** @param {Uint8Array} chunk */
  onData(chunk) {
    if (this.#hasEnded) return;
    this.#hear();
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
    if (this.isOverdue) this.node.overdue--;
    this.#listener.onEnd(this);
  }

  #hear() {
    if (this.status < 500 || this.isFromNode) this.node.hear();
  }

  /**
   * @param {number} timeoutMs
   * @param {boolean} isUrgent A request that asks the node to wait is never overdue.
   */
  #tick(timeoutMs, isUrgent) {
    if (this.isResolving) {
      if (++this.#lookupTicks === TICKS) this.#giveUp({ kind: "own", reason: `its name was not looked up in ${Math.round(timeoutMs)} ms` });
      return;
    }
    if (++this.#ticks === OVERDUE_TICKS && isUrgent && this.status === 0) {
      this.isOverdue = true;
      this.node.overdue++;
      this.#listener.onOverdue?.();
    }
    if (this.#ticks === TICKS) this.#giveUp({ kind: this.isNodeAlive ? "slow" : "silent", reason: `no answer in ${Math.round(timeoutMs)} ms` });
  }

  /** @param {Failure} failure */
  #giveUp(failure) {
    this.onEnd(failure);
    this.#abort();
  }
}
