// One batch of calls. It fails over from node to node until each call has its outcome.

import { NodeResponse, objectOf } from "../response.js";
import { Exchange } from "../transport/exchange.js";
import { isOutage, signsOf } from "../transport/health.js";
import { isSampled } from "../transport/tracing.js";

/** @import { Nodes } from "../nodes.js" */
/** @import { Node } from "../transport/node.js" */
/** @import { Entry, CallQueue } from "./queue.js" */
/** @import { BatchRoute } from "./routes.js" */

/** How often a batch is resent to the same node after a connection broke. The node may just have closed an idle one. */
const RECONNECTS_MAX = 2;
/** How often the checks of middleware are sent to each URL. */
const ROUNDS_MAX = 3;

export class Batch {
  #nodes;
  #queue;
  /** The calls of the current try. */
  #entries;
  /** @type {Node[]} */
  #tried = [];
  /** @type {string[]} What went wrong at each of them. */
  #reasons = [];
  /** Whether no try has got a response from a node. Only then can it be an outage, and another round may help. */
  #isLost = true;
  #roundsLeft = ROUNDS_MAX;
  #signs;
  #reconnects = 0;
  /** @type {TextDecoder | undefined} Set once an NDJSON response has begun. */
  #decoder;
  #partialLine = "";

  /**
   * @param {Nodes} nodes
   * @param {CallQueue} queue
   * @param {Entry[]} entries They have the same options.
   */
  constructor(nodes, queue, entries) {
    this.#nodes = nodes;
    this.#queue = queue;
    this.#entries = entries;
    this.#signs = signsOf(nodes.all);
    this.#sendToNext();
  }

  /**
   * Resolves each call as soon as its line of the response arrives. Returns false for any other response.
   * @param {Uint8Array} chunk
   * @param {Exchange} exchange
   * @returns {boolean}
   */
  onData(chunk, exchange) {
    if (this.#entries.length === 1 || !hasLines(exchange)) return false;
    // The next batch is on its way while the application handles these requests.
    if (this.#decoder === undefined) this.#queue.release(this);
    this.#decoder ??= new TextDecoder();
    const lines = (this.#partialLine + this.#decoder.decode(chunk, { stream: true })).split("\n");
    this.#partialLine = lines.pop() ?? "";
    for (const text of lines) {
      const line = objectOf(text);
      const entry = this.#entries[Number(line.index)];
      if (entry !== undefined) this.#take(entry, new NodeResponse(exchange, line));
    }
    return true;
  }

  /** @param {Exchange} exchange */
  onEnd(exchange) {
    const { failure, node } = exchange;
    const isSingle = this.#entries.length === 1;
    if (!failure && !isSingle && this.#isRefusedAsBatch(exchange)) {
      this.#queue.putBack(this.#entries);
      return this.#queue.onEnd(this);
    }
    if (!failure && (isSingle || !hasLines(exchange))) {
      const response = new NodeResponse(exchange);
      for (const entry of this.#entries) this.#take(entry, response);
    }
    const routingKey = this.#routingKey();
    this.#entries = this.#entries.filter((entry) => entry.resolve !== undefined);
    if (exchange.mayHaveArrived) for (const { call, rejectedTry } of this.#entries) call.mayHaveApplied ||= rejectedTry !== call.tries;
    if (this.#entries.length === 0) {
      this.#nodes.learn(routingKey, exchange);
      this.#queue.onEnd(this);
    } else if (failure?.kind === "broken" && exchange.status === 0 && this.#reconnects++ < RECONNECTS_MAX) {
      this.#send(node);
    } else {
      this.#failOver(exchange);
    }
  }

  /** @returns {string | undefined} Only a lone call has a leader. */
  #routingKey() {
    return this.#entries.length === 1 ? this.#entries[0].call.routingKey : undefined;
  }

  #sendToNext() {
    const node = this.#nodes.choose(this.#routingKey(), this.#tried);
    this.#tried.push(node);
    this.#reconnects = 0;
    const [{ options }] = this.#entries;
    if (options.triesAllNodes && node.health.isKnownSilent(options.timeoutMs)) void this.#continue(`${node.url}: no answer in ${options.timeoutMs} ms`);
    else this.#send(node);
  }

  /** @param {Node} node */
  #send(node) {
    const [{ call, options }] = this.#entries;
    for (const entry of this.#entries) entry.call.tries++;
    this.#decoder = undefined;
    this.#partialLine = "";
    new Exchange(node, this.#entries.length === 1 ? call : requestOf(this.#queue.route, this.#entries), options.timeoutMs, this);
  }

  /**
   * @param {Entry} entry
   * @param {NodeResponse} response
   */
  #take(entry, response) {
    const { call } = entry;
    const { results } = response.json;
    if (results) this.#nodes.policies.note(results);
    if (call.isFinal(response.status)) return this.#queue.settle(entry, response);
    // A 503 with results is the denial of a policy whose shard has no quorum. Its shard may still apply the check, and another node may reach it.
    if (call.isRejected(response.status) && !results) entry.rejectedTry = call.tries;
    if (entry.response?.json.results === undefined) entry.response = response;
  }

  /**
   * Returns whether the batch as a whole was refused. Its calls are then set to go in smaller batches, or alone.
   * @param {Exchange} exchange
   * @returns {boolean}
   */
  #isRefusedAsBatch(exchange) {
    const { status, isFromNode } = exchange;
    if (hasLines(exchange) || !this.#entries[0].call.isFinal(status)) return false;
    if (status === 413) this.#queue.shrink(Math.floor(this.#entries.length / 2));
    // One of the calls may be to blame, and must fail alone.
    else if (status === 400) for (const entry of this.#entries) entry.isAlone = true;
    // A proxy or a mock may not know or allow the route.
    else if ([200, 404, 405].includes(status) || !isFromNode) this.#queue.shrink(1);
    else return false;
    return true;
  }

  /**
   * Records that a node has left calls undecided, and moves on to the next.
   * @param {Exchange} exchange
   */
  #failOver({ node, failure, status, headers, isSignOfLife }) {
    const [{ options, response }] = this.#entries;
    node.health.noteFailure();
    if (options.triesAllNodes && failure?.kind === "silent") node.health.watch(node);
    if (Number(headers["retry-after"]) > 0) this.#roundsLeft = 0;
    this.#isLost &&= failure ? failure.kind !== "own" : !isSignOfLife;
    void this.#continue(`${node.url}: ${failure?.reason ?? `status ${response?.status ?? status}`}`, failure?.cause);
  }

  /**
   * @param {string} reason What went wrong at the last node.
   * @param {unknown} [cause]
   */
  async #continue(reason, cause) {
    const [{ all }, { triesAllNodes }] = [this.#nodes, this.#entries[0].options];
    this.#reasons.push(reason);
    if (triesAllNodes && this.#tried.length < all.length) return this.#sendToNext();
    // The node may have forwarded the check to a leader that then failed. With one URL, the same URL reaches the new leader.
    if (triesAllNodes && this.#reasons.length === 1 && this.#entries.some(({ call, response }) => call.checkId && call.mayHaveApplied && response?.isFromNode)) {
      this.#tried.length = 0;
      return this.#sendToNext();
    }
    const isLost = triesAllNodes && this.#isLost;
    const outcome = { isOutage: isLost && (await isOutage(all, this.#signs)), reason: this.#reasons.join("; "), cause };
    if (isLost && !outcome.isOutage && --this.#roundsLeft > 0) {
      this.#tried.length = this.#reasons.length = 0;
      return this.#sendToNext();
    }
    for (const entry of this.#entries) this.#queue.settle(entry, { ...outcome, response: entry.response, tried: this.#tried });
    this.#queue.onEnd(this);
  }
}

/** @type {(exchange: Exchange) => boolean} */
const hasLines = ({ status, headers }) => status === 200 && Boolean(headers["content-type"]?.startsWith("application/x-ndjson"));

/** @type {(route: BatchRoute, entries: Entry[]) => import("../transport/exchange.js").Outgoing} */
const requestOf = ({ path, bodyOf }, entries) => ({
  method: "POST",
  path,
  body: bodyOf(entries.map(({ call }) => call.body)),
  trace: (entries.find(({ call }) => isSampled(call.trace)) ?? entries[0]).call.trace,
});
