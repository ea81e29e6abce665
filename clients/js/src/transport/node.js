// One URL of the cluster, and how to reach it. The URL may lead to several nodes.

import { connect } from "#runtime";
import { shared } from "../copies.js";
import { connect as connectWithFetch } from "./fetch.js";
import { Health } from "./health.js";
import { Queues } from "./queues.js";

/** @import { Outgoing, Transport } from "./exchange.js" */
/** @import { Authorization } from "./token.js" */

/** With more URLs than this, new clients share nothing with older ones. */
const SHARED_MAX = 1_000;

/** @type {Map<string, { transport: Transport, health: Health, queues: Queues }>} The state that all clients with the same `ca` share, unless they have their own `fetch`. */
const byUrl = shared("urls", new Map());

export class Node {
  /**
   * @param {unknown} url
   * @param {number} index
   * @param {{ authorization: Authorization, ca?: string, fetch?: typeof globalThis.fetch }} options
   */
  constructor(url, index, { authorization, ca, fetch }) {
    this.url = urlOf(url);
    this.index = index;
    this.authorization = authorization;
    const name = ca ? `${this.url} ${ca}` : this.url;
    const known = fetch ? undefined : byUrl.get(name);
    this.transport = known?.transport ?? (fetch ? connectWithFetch(this.url, fetch) : connect(this.url, ca));
    this.health = known?.health ?? new Health();
    this.queues = known?.queues ?? new Queues();
    if (byUrl.size >= SHARED_MAX) byUrl.clear();
    if (!fetch) byUrl.set(name, this);
  }

  /**
   * @param {Outgoing} request
   * @param {number} timeoutMs
   * @param {string | undefined} authorization
   * @returns {Record<string, string>}
   */
  headersFor({ body, contentType = "application/json" }, timeoutMs, authorization) {
    // The node should give up first, because its 503 or 504 says whether the call was applied.
    /** @type {Record<string, string>} */
    const headers = { "user-agent": "onceward-client", "accept-encoding": "identity", "onceward-timeout-ms": String(Math.max(Math.floor(timeoutMs * 0.8), 1)) };
    if (body !== undefined) headers["content-type"] = contentType;
    if (authorization) headers.authorization = authorization;
    return headers;
  }
}

/**
 * @param {unknown} given
 * @returns {string}
 */
function urlOf(given) {
  const text = typeof given === "string" || given instanceof URL ? String(given).trim() : "";
  const url = (/^https?:\/\//i.test(text) ? text : `http://${text}`).replace(/\/+$/, "");
  // The URL parser alone would also take a list, a port without a host, and another scheme for a host.
  if (/^https?:\/\/(?!\d+$)(\[[^\]]+\]|[^\s:/@,?#]+)(:\d+)?(\/[^\s,?#]*)?$/i.test(url) && URL.canParse(url)) return url;
  const shown = JSON.stringify(String(given).replace(/[^/]*@/, "…@"));
  throw new TypeError(`a node is one URL like "http://localhost:4001", with http or https and without credentials or a query, not ${shown}`);
}
