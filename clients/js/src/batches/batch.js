// Calls that travel together, from one node to the next, until each has its outcome.

import { Answer, objectOf } from "../answer.js";
import { Exchange } from "../transport/exchange.js";
import { isOutage, signsOf } from "../transport/health.js";
import { isSampled } from "../transport/tracing.js";

/** @import { Nodes } from "../nodes.js" */
/** @import { Node } from "../transport/node.js" */
/** @import { Entry, CallQueue } from "./queue.js" */
/** @import { BatchRoute } from "./routes.js" */

/** How often a node is asked again after a connection broke. `fetch` doesn't tell whether that was a kept one. */
const RECONNECTS_MAX = 2;
/** How often the checks of middleware are sent to each URL. */
const ROUNDS_MAX = 3;

export class Batch {
  #nodes;
  #queue;
  /** The calls that the current node is asked about. */
  #entries;
  /** @type {Node[]} */
  #tried = [];
  /** @type {string[]} What went wrong at each of them. */
  #reasons = [];
  /** Whether each try was lost on its way, so that another connection may work. */
  #isLost = true;
  #roundsLeft = ROUNDS_MAX;
  #signs;
  #reconnects = 0;
  /** @type {TextDecoder | undefined} It exists once a response in lines has begun. */
  #decoder;
  #partialLine = "";

  /**
   * @param {Nodes} nodes
   * @param {CallQueue} queue
   * @param {Entry[]} entries They have the same terms.
   */
  constructor(nodes, queue, entries) {
    this.#nodes = nodes;
    this.#queue = queue;
    this.#entries = entries;
    this.#signs = signsOf(nodes.all);
    this.#askNext();
  }

  /**
   * Hands out the lines of a batch's response as they arrive. Returns false for any other response.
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
      if (entry !== undefined) this.#take(entry, new Answer(exchange, line));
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
      const answer = new Answer(exchange);
      for (const entry of this.#entries) this.#take(entry, answer);
    }
    const about = this.#about();
    this.#entries = this.#entries.filter((entry) => entry.resolve !== undefined);
    if (failure?.kind !== "unreachable") for (const { call, turnedAwayAt } of this.#entries) call.unclear ||= turnedAwayAt !== call.tries;
    if (this.#entries.length === 0) {
      this.#nodes.learn(about, exchange);
      this.#queue.onEnd(this);
    } else if (failure?.kind === "broken" && exchange.status === 0 && this.#reconnects++ < RECONNECTS_MAX) {
      this.#ask(node);
    } else {
      this.#leave(exchange);
    }
  }

  /** @returns {string | undefined} Only a lone call has a leader. */
  #about() {
    return this.#entries.length === 1 ? this.#entries[0].call.about : undefined;
  }

  #askNext() {
    const node = this.#nodes.choose(this.#about(), this.#tried);
    this.#tried.push(node);
    this.#reconnects = 0;
    const [{ terms }] = this.#entries;
    if (terms.asksAll && node.health.isKnownSilent(terms.timeoutMs)) void this.#goOn(`${node.url}: no answer in ${terms.timeoutMs} ms`);
    else this.#ask(node);
  }

  /** @param {Node} node */
  #ask(node) {
    const [{ call, terms }] = this.#entries;
    for (const entry of this.#entries) entry.call.tries++;
    this.#decoder = undefined;
    this.#partialLine = "";
    new Exchange(node, this.#entries.length === 1 ? call : requestOf(this.#queue.route, this.#entries), terms.timeoutMs, this);
  }

  /**
   * @param {Entry} entry
   * @param {Answer} answer
   */
  #take(entry, answer) {
    const { call } = entry;
    const { results } = answer.json;
    if (results) this.#nodes.policies.note(results);
    if (call.isFinal(answer.status)) return this.#queue.settle(entry, answer);
    // With results, a policy denies without a quorum. Its shard may still apply the check, and another node may reach it.
    if (call.isTurnedAway(answer.status) && !results) entry.turnedAwayAt = call.tries;
    if (entry.answer?.json.results === undefined) entry.answer = answer;
  }

  /**
   * Returns whether the calls have to be sent in another way, and arranges that.
   * @param {Exchange} exchange
   * @returns {boolean}
   */
  #isRefusedAsBatch(exchange) {
    const { status, isFromNode } = exchange;
    if (hasLines(exchange) || !this.#entries[0].call.isFinal(status)) return false;
    if (status === 413) this.#queue.shrink(Math.floor(this.#entries.length / 2));
    // One of the calls may be to blame, and must fail alone.
    else if (status === 400) for (const entry of this.#entries) entry.isAlone = true;
    // An older node doesn't know the route, and a proxy or a mock may not know it either.
    else if ([200, 404, 405].includes(status) || !isFromNode) this.#queue.shrink(1);
    else return false;
    return true;
  }

  /**
   * Goes on without the node that has left calls undecided.
   * @param {Exchange} exchange
   */
  #leave({ node, failure, status, headers, isSignOfLife }) {
    const [{ terms, answer }] = this.#entries;
    node.health.noteFailure();
    if (terms.asksAll && failure?.kind === "silent") node.health.watch(node);
    if (Number(headers["retry-after"]) > 0) this.#roundsLeft = 0;
    this.#isLost &&= failure ? failure.kind !== "own" : !isSignOfLife;
    void this.#goOn(`${node.url}: ${failure?.reason ?? `status ${answer?.status ?? status}`}`, failure?.cause);
  }

  /**
   * @param {string} reason What went wrong at the last node.
   * @param {unknown} [cause]
   */
  async #goOn(reason, cause) {
    const [{ all }, { asksAll }] = [this.#nodes, this.#entries[0].terms];
    this.#reasons.push(reason);
    if (asksAll && this.#tried.length < all.length) return this.#askNext();
    // The node may have forwarded the check to a leader that then failed. With one URL, the same URL reaches the new leader.
    if (asksAll && this.#reasons.length === 1 && this.#entries.some(({ call, answer }) => call.checkId && call.unclear && answer?.isFromNode)) {
      this.#tried.length = 0;
      return this.#askNext();
    }
    const isLost = asksAll && this.#isLost;
    const outcome = { isOutage: isLost && (await isOutage(all, this.#signs)), reason: this.#reasons.join("; "), cause };
    if (isLost && !outcome.isOutage && --this.#roundsLeft > 0) {
      this.#tried.length = this.#reasons.length = 0;
      return this.#askNext();
    }
    for (const entry of this.#entries) this.#queue.settle(entry, { ...outcome, answer: entry.answer, tried: this.#tried });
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
