// One node of the cluster: how to reach it, and what this process has lately seen of it.

import { connect } from "#runtime";
import { connect as connectWithFetch } from "./fetch.js";

/** @import { Options } from "../../index.js" */
/** @import { Outgoing } from "./exchange.js" */

/** How long other nodes are asked first after one has failed. */
const AVOID_MS = 1_000;

export class Node {
  /** It counts the heads and chunks that the node has sent. */
  heard = 0;
  /** How many calls have waited unusually long for the node's response. */
  overdue = 0;
  /** @type {string | undefined} Why the node is taken for dead. Anything that it sends refutes that. */
  silence;
  /** When the node has last been silent for a whole timeout. */
  timedOutAt = -Infinity;
  #avoidedUntil = 0;
  #authorization;

  /**
   * @param {unknown} url
   * @param {number} index
   * @param {Options} options
   */
  constructor(url, index, { token, fetch }) {
    this.url = urlOf(url);
    this.index = index;
    this.send = fetch ? connectWithFetch(this.url, fetch) : connect(this.url);
    // A token from a file may end with a line break.
    this.#authorization = token && `Bearer ${token.trimEnd()}`;
  }

  /**
   * @param {Outgoing} request
   * @param {number} timeoutMs
   * @returns {Record<string, string>}
   */
  headersFor({ body }, timeoutMs) {
    // The node should give up first, because its 503 or 504 tells more than no answer.
    /** @type {Record<string, string>} */
    const headers = { "onceward-timeout-ms": String(Math.max(Math.floor(timeoutMs * 0.8), 1)) };
    if (body !== undefined) headers["content-type"] = "application/json";
    if (this.#authorization) headers.authorization = this.#authorization;
    return headers;
  }

  hear() {
    this.heard++;
    this.silence = undefined;
  }

  avoid() {
    this.#avoidedUntil = performance.now() + AVOID_MS;
  }

  /** Nodes with a lower rank are asked first: the sound ones, then the overdue ones, then those that failed longest ago. */
  get rank() {
    return this.#avoidedUntil > performance.now() ? this.#avoidedUntil : Math.min(this.overdue, 1);
  }
}

/**
 * @param {unknown} given
 * @returns {string}
 */
function urlOf(given) {
  const text = typeof given === "string" || given instanceof URL ? String(given).trim() : "";
  const url = (/^https?:\/\//i.test(text) ? text : `http://${text}`).replace(/\/+$/, "");
  try {
    // The URL parser alone would also take a list, a port without a host, and another scheme for a host.
    if (/^https?:\/\/(?!\d+$)(\[[^\]]+\]|[^\s:/@,?#]+)(:\d+)?(\/[^\s,?#]*)?$/i.test(url) && new URL(url)) return url;
  } catch {
    // The error below says what is allowed.
  }
  const shown = JSON.stringify(String(given).replace(/[^/]*@/, "…@"));
  throw new TypeError(`a node is one URL like "http://localhost:4001", with http or https and without credentials or a query, not ${shown}`);
}
