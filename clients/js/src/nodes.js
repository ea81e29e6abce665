// Calls to the nodes. Each is retried on one node after the other until it gets a final response.

import { Refused } from "./errors.js";
import { retry, within } from "./retries.js";

/** @import { Options } from "../index.js" */
/** @import { Problem } from "./errors.js" */

/**
 * A response that has come completely. `json` is empty unless the body is a JSON object.
 * @typedef {{ url: string, status: number, headers: Headers, json: Problem, response: Response }} Answer
 */

/**
 * Which node leads what. Nodes are named by their index.
 * @typedef {object} Leaders
 * @property {(about: string | undefined, nodes: number) => number} first
 * @property {(about: string | undefined, index: number, headers: Headers) => void} learn
 */

/** How long to wait for one node, which may be frozen or cut off. */
export const TRY_MAX_MS = 2_500;
/** The longest backoff. A cluster has new leaders within seconds. */
const BACKOFF_MAX_MS = 2_000;
/** With these errors, no connection was made, so nothing was sent. */
const NOT_SENT = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "EHOSTUNREACH", "ENETUNREACH"];

/** @type {WeakMap<object, Nodes>} The nodes of each client, for the middleware. */
export const nodesOfClients = new WeakMap();

export class Call {
  /** It is true while a try may have taken effect without a final response. */
  unclear = false;
  /** How often it was sent. */
  tries = 0;

  /**
   * @param {string} method
   * @param {string} path
   * @param {unknown} body
   * @param {string} [about] Calls about the same thing go to the node that leads it.
   * @param {number} [waitMs] How long the node is asked to wait for another attempt. Each try may take that much longer.
   */
  constructor(method, path, body, about, waitMs = 0) {
    this.method = method;
    this.path = path;
    // Every try sends the same bytes, even if the caller changes its objects meanwhile.
    this.body = JSON.stringify(body);
    this.about = about;
    this.waitMs = waitMs;
  }
}

export class Nodes {
  /** How many leases that may not exist are being given back. */
  doubts = 0;
  #token;
  #fetch;
  #leaders;

  /**
   * @param {string | string[]} urls
   * @param {Options} options
   * @param {Leaders} leaders
   */
  constructor(urls, { token, deadlineMs = 5_000, fetch = globalThis.fetch }, leaders) {
    this.urls = [urls].flat().map((url) => url.replace(/\/+$/, ""));
    if (this.urls.length === 0) throw new RangeError("name at least one node");
    this.deadlineMs = deadlineMs;
    this.#token = token;
    this.#fetch = fetch;
    this.#leaders = leaders;
  }

  /**
   * @param {Call} call
   * @param {number} [deadlineMs]
   * @returns {Promise<Answer>}
   */
  async ask(call, deadlineMs = this.deadlineMs) {
    const first = this.first(call);
    /** @type {(tries: number, leftMs: number) => Promise<{ answer: Answer, isFinal: boolean }>} */
    const send = async (tries, leftMs) => {
      const answer = await this.tryNode(first + tries, call, Math.min(Math.max(leftMs - call.waitMs, 1), TRY_MAX_MS));
      return { answer, isFinal: answer.status < 500 };
    };
    return await retry(send, { deadlineMs: deadlineMs + call.waitMs, backoffMaxMs: BACKOFF_MAX_MS, servers: this.urls.length });
  }

  /**
   * The index of the node to ask first.
   * @param {Call} call
   * @returns {number}
   */
  first(call) {
    return this.#leaders.first(call.about, this.urls.length);
  }

  /**
   * Sends the call once. An index beyond the last node begins again at the first.
   * @param {number} index
   * @param {Call} call
   * @param {number} timeoutMs
   * @returns {Promise<Answer>}
   */
  async tryNode(index, call, timeoutMs) {
    const node = index % this.urls.length;
    call.tries++;
    try {
      const answer = await within(timeoutMs + call.waitMs, (signal) => this.#send(node, call, timeoutMs, signal));
      call.unclear = answer.status === 503 ? call.unclear : answer.status >= 500;
      if (answer.status < 500) this.#leaders.learn(call.about, node, answer.headers);
      return answer;
    } catch (error) {
      call.unclear ||= !NOT_SENT.includes(/** @type {any} */ (error)?.cause?.code);
      throw error;
    }
  }

  /**
   * @param {number} node
   * @param {Call} call
   * @param {number} timeoutMs
   * @param {AbortSignal} signal
   * @returns {Promise<Answer>}
   */
  async #send(node, { method, path, body }, timeoutMs, signal) {
    /** @type {Record<string, string>} */
    const headers = {};
    // The node should give up first, because its 503 or 504 tells more than no answer.
    headers["onceward-timeout-ms"] = String(Math.max(Math.floor(timeoutMs * 0.8), 1));
    if (body !== undefined) headers["content-type"] = "application/json";
    if (this.#token) headers.authorization = `Bearer ${this.#token}`;
    // Browsers refuse to call `fetch` as a method of another object.
    const fetch = this.#fetch;
    const url = this.urls[node] + path;
    const response = await fetch(url, { method, headers, signal, body });
    // The body is read here, so that a node that dies while it answers is followed by the next.
    const json = objectOf(await response.clone().text());
    return { url, status: response.status, headers: response.headers, json, response };
  }
}

/**
 * @param {Answer} answer
 * @returns {Refused}
 */
export function refusal({ json, status }) {
  return new Refused({ ...json, status });
}

/**
 * @param {string} text
 * @returns {Problem}
 */
function objectOf(text) {
  try {
    return { ...JSON.parse(text) };
  } catch {
    return {};
  }
}
