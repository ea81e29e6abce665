// Calls to the nodes. Each is retried on one node after the other until it gets a final response.

import { performance } from "#clock";
import { sharesIo } from "#runtime";
import { NodeResponse } from "./response.js";
import { Backlog } from "./backlog.js";
import { CallQueue } from "./batches/queue.js";
import { CHECKS } from "./batches/routes.js";
import { KnownPolicies } from "./checks/policies.js";
import { shared } from "./copies.js";
import { Refused, Unavailable } from "./errors.js";
import { proxiesOf } from "./proxies/proxies.js";
import { retry } from "./retries.js";
import { caOf } from "./transport/ca.js";
import { Exchange } from "./transport/exchange.js";
import { Node } from "./transport/node.js";
import { authorizationOf } from "./transport/token.js";
import { currentTrace } from "./transport/tracing.js";

/** @import { Options } from "../index.js" */
/** @import { SendOptions, Undecided } from "./batches/queue.js" */
/** @import { BatchRoute } from "./batches/routes.js" */

/**
 * A cache of the leader for each routing key. Nodes are named by their index.
 * @typedef {object} Leaders
 * @property {(routingKey: string | undefined, nodes: number) => number} first
 * @property {(routingKey: string | undefined, index: number, headers: Record<string, string>) => void} learn
 */

/** How long to wait for one node, which may be frozen or cut off. */
export const TRY_MAX_MS = 2_500;
/** The longest backoff. A cluster has new leaders within seconds. */
const BACKOFF_MAX_MS = 2_000;

/** @type {WeakMap<object, Nodes>} The nodes of each client, for the middleware. */
export const nodesOfClients = shared("nodesOfClients", new WeakMap());

export class Call {
  /** Whether any try may have taken effect without a final response. */
  mayHaveApplied = false;
  /** Whether 408 and 429 mean that a proxy has shed the call. For a check, 429 is the decision. */
  canBeShed = false;
  /** How often it was sent. */
  tries = 0;
  trace = currentTrace();
  /** @type {BatchRoute | undefined} With it, the first try may be sent in a batch. */
  batchRoute;
  /** @type {string | undefined} The default is JSON. */
  contentType;
  /** @type {string | undefined} The id under which a check can be refunded, if the client has chosen it. */
  checkId;
  /** Whether any of its limits is a stored policy. */
  namesPolicy = false;

  /**
   * @param {string} method
   * @param {string} path
   * @param {unknown} body
   * @param {string} [routingKey] Calls with the same routing key go to the leader of its shard.
   * @param {number} [waitMs] How long the node may long-poll for a message or an outcome. Each try may take that much longer.
   */
  constructor(method, path, body, routingKey, waitMs = 0) {
    this.method = method;
    this.path = path;
    // Every try sends the same bytes, even if the caller changes its objects meanwhile.
    this.body = JSON.stringify(body);
    this.routingKey = routingKey;
    this.waitMs = waitMs;
  }

  /**
   * Whether a response with this status says that the call was not applied, and is to be retried.
   * @param {number | undefined} status
   * @returns {boolean}
   */
  isRejected(status) {
    return status === 503 || (this.canBeShed && (status === 408 || status === 429));
  }

  /**
   * @param {number} status
   * @returns {boolean}
   */
  isFinal(status) {
    return status < 500 && !this.isRejected(status);
  }

  /** @param {string} raw A text that is appended to the JSON without escaping. */
  append(raw) {
    this.body += `\n${raw}`;
    this.contentType = "application/octet-stream";
    return this;
  }
}

/** @type {(path: string, body: object, account: string, waitMs?: number) => Call} A call about a key or its messages. */
export const callOnKey = (path, body, account, waitMs) => Object.assign(new Call("POST", path, body, account, waitMs), { canBeShed: true });

/**
 * Returns how long a user's own call asks its node to wait. The node refuses a `wait_ms` that is wrong or too long.
 * @param {string} path
 * @param {any} body
 * @returns {number}
 */
export function requestedWaitMs(path, body) {
  const waitMs = String(new URLSearchParams(path.split("?")[1]).get("wait_ms") ?? body?.wait_ms);
  return /^\d{1,5}$/.test(waitMs) ? Number(waitMs) : 0;
}

export class Nodes {
  /** How often `close` was called. */
  closeCount = 0;
  /** Until then, the bodies of responses are sent in JSON, because a proxy or a mock has refused a raw one. */
  rawRefusedUntil = -Infinity;
  #leaders;
  #backlog = new Backlog();
  /** @type {Map<BatchRoute, CallQueue>} */
  #queues = new Map();

  /**
   * @param {string | string[]} urls
   * @param {Options} options
   * @param {Leaders} leaders
   */
  constructor(urls, options, leaders) {
    const { token, tokenFile, ca, proxies, deadlineMs = 5_000, fetch, onFailOpen, database, ...others } = options;
    const [unknown] = Object.keys(others);
    if (unknown !== undefined) throw new TypeError(`there is no option ${unknown}; the options are token, tokenFile, ca, proxies, deadlineMs, fetch, onFailOpen, database`);
    if (!(typeof deadlineMs === "number" && deadlineMs >= 0)) throw new RangeError("deadlineMs must be a number of milliseconds");
    if (fetch !== undefined && typeof fetch !== "function") throw new TypeError("fetch must be a function");
    if (onFailOpen !== undefined && typeof onFailOpen !== "function") throw new TypeError("onFailOpen must be a function");
    const access = { authorization: authorizationOf({ token, tokenFile }), ca: caOf({ ca, fetch }), fetch };
    this.all = [urls].flat().map((url, index) => new Node(url, index, access));
    if (this.all.length === 0) throw new RangeError("name at least one node");
    if (access.ca && !this.all.some(({ url }) => /^https:/i.test(url))) throw new TypeError("ca needs nodes whose URLs begin with https://");
    this.proxies = proxiesOf(proxies);
    this.policies = KnownPolicies.of(this.all.map(({ url }) => url));
    this.deadlineMs = deadlineMs;
    this.onFailOpen = onFailOpen;
    this.database = database;
    /** The caller's `fetch` may add traces that the client can't see. */
    this.hasOwnFetch = fetch !== undefined;
    this.#leaders = leaders;
  }

  /** Where no request may wait for the I/O of another, each step is retried by itself, for as long as its request lives. */
  get backlog() {
    return sharesIo ? this.#backlog : new Backlog();
  }

  /**
   * @param {Call} call
   * @param {number} [deadlineMs]
   * @param {AbortSignal} [signal] It ends the retries.
   * @returns {Promise<NodeResponse>}
   */
  async request(call, deadlineMs = this.deadlineMs, signal = undefined) {
    /** @type {Node[]} */
    const tried = [];
    /** @type {(tries: number, leftMs: number) => Promise<{ response: NodeResponse, isFinal: boolean }>} */
    const send = async (tries, leftMs) => {
      if (tries === 0 && call.batchRoute) {
        const response = await this.#tryInQueue(call, call.batchRoute, deadlineMs, tried);
        // A replay that is too large for a batch's response is fetched with a call of its own.
        if (response.status !== 413 || response.json.index === undefined) return { response, isFinal: call.isFinal(response.status) };
      }
      if (tried.length === this.all.length) tried.length = 0;
      const node = this.choose(call.routingKey, tried);
      tried.push(node);
      const response = await this.#tryNode(node, call, leftMs);
      return { response, isFinal: call.isFinal(response.status) };
    };
    // A key's lease may end before the pause that a proxy asks for.
    const waitMaxMs = call.canBeShed ? BACKOFF_MAX_MS : Infinity;
    return await retry(send, { deadlineMs: deadlineMs + call.waitMs, backoffMaxMs: BACKOFF_MAX_MS, waitMaxMs, servers: this.all.length, signal });
  }

  /**
   * Like `request`, for a check. It is batched with the other checks of this client.
   * @param {Call} call
   * @returns {Promise<NodeResponse>}
   */
  async requestCheck(call) {
    /** @type {(tries: number, leftMs: number) => Promise<{ response: NodeResponse, isFinal: boolean }>} */
    const send = async (_, leftMs) => {
      // Only checks with the same timeout share a batch, so it is rounded.
      const timeoutMs = Math.min(Math.ceil(leftMs / 100) * 100, TRY_MAX_MS);
      const outcome = await this.check(call, { timeoutMs, queueMs: leftMs, triesAllNodes: false });
      if (outcome instanceof NodeResponse) return { response: outcome, isFinal: true };
      if (outcome.response === undefined) throw new Unavailable(outcome.reason, { cause: outcome.cause });
      return { response: outcome.response, isFinal: false };
    };
    return await retry(send, { deadlineMs: this.deadlineMs, backoffMaxMs: BACKOFF_MAX_MS, servers: this.all.length });
  }

  /**
   * Queues a check. It never rejects, and a response has a status below 500.
   * @param {Call} call
   * @param {SendOptions} options
   * @returns {Promise<NodeResponse | Undecided>}
   */
  check(call, options) {
    return this.#queueOf(CHECKS).add(call, options);
  }

  /**
   * Chooses among the nodes that were not tried: the leader, unless another node has a better rank.
   * @param {string | undefined} routingKey
   * @param {Node[]} tried
   * @returns {Node}
   */
  choose(routingKey, tried) {
    const first = this.all.length > 1 ? this.#leaders.first(routingKey, this.all.length) : 0;
    let [best, bestRank] = [this.all[first], Infinity];
    for (let step = 0; step < this.all.length && bestRank > 0; step++) {
      const node = this.all[(first + step) % this.all.length];
      const rank = tried.includes(node) ? Infinity : node.health.rank();
      if (rank < bestRank) [best, bestRank] = [node, rank];
    }
    return best;
  }

  /**
   * @param {string | undefined} routingKey
   * @param {Exchange} exchange
   */
  learn(routingKey, { node, headers }) {
    if (this.all.length > 1) this.#leaders.learn(routingKey, node.index, headers);
  }

  close() {
    this.closeCount++;
    for (const { transport, health } of this.all) {
      health.endWatch();
      transport.close();
    }
  }

  /**
   * @param {BatchRoute} route
   * @returns {CallQueue}
   */
  #queueOf(route) {
    const queue = this.#queues.get(route) ?? new CallQueue(this, route);
    if (sharesIo) this.#queues.set(route, queue);
    return queue;
  }

  /**
   * @param {Call} call
   * @param {BatchRoute} route
   * @param {number} deadlineMs
   * @param {Node[]} tried The node that fails is added to it.
   * @returns {Promise<NodeResponse>}
   */
  async #tryInQueue(call, route, deadlineMs, tried) {
    const ms = Math.max(deadlineMs, 1);
    const outcome = await this.#queueOf(route).add(call, { timeoutMs: Math.min(ms, TRY_MAX_MS), queueMs: ms, triesAllNodes: false });
    if (outcome instanceof NodeResponse) return outcome;
    tried.push(...(outcome.tried ?? []));
    if (outcome.response === undefined) throw new Unavailable(outcome.reason, { cause: outcome.cause });
    return outcome.response;
  }

  /**
   * @param {Node} node
   * @param {Call} call
   * @param {number} leftMs
   * @returns {Promise<Exchange>}
   */
  async #sendQueued(node, call, leftMs) {
    const [queue, end, { silences }] = [node.queues.of(call), performance.now() + leftMs, node.health];
    const notSent = `${node.url}: the calls before this one got no answer in time`;
    if (!(await queue.acquire(leftMs))) throw new Unavailable(notSent);
    try {
      if (node.health.silences !== silences) throw new Unavailable(notSent);
      call.tries++;
      const timeoutMs = Math.min(Math.max(end - performance.now() - call.waitMs, 1), TRY_MAX_MS);
      return await new Promise((onEnd) => new Exchange(node, call, timeoutMs, { onEnd }));
    } finally {
      queue.release();
    }
  }

  /**
   * @param {Node} node
   * @param {Call} call
   * @param {number} leftMs
   * @returns {Promise<NodeResponse>}
   */
  async #tryNode(node, call, leftMs) {
    const exchange = await this.#sendQueued(node, call, leftMs);
    const { failure, status } = exchange;
    if (failure || !call.isFinal(status)) node.health.noteFailure();
    else this.learn(call.routingKey, exchange);
    if (failure) {
      call.mayHaveApplied ||= exchange.mayHaveArrived;
      throw new Unavailable(`${node.url}: ${failure.reason}`, { cause: failure.cause });
    }
    call.mayHaveApplied ||= status >= 500 && !call.isRejected(status);
    return new NodeResponse(exchange);
  }
}

/**
 * @param {NodeResponse} response
 * @returns {Refused}
 */
export function refusal({ json, status }) {
  return new Refused({ ...json, status });
}

/** @type {(value: any) => string} Converts an integer to a string. The node validates all other values. */
export const asName = (value) => (Number.isSafeInteger(value) || typeof value === "bigint" ? String(value) : value);
