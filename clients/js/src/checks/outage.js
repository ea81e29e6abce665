// Decides about checks while every node is taken for dead.
//
// That verdict is never trusted for a length of time. The checks wait for a probe of each node, which costs nothing if
// the node refuses the connection. The probe of a frozen node stays open and serves later checks too, so its response
// ends the outage at once.

import { sharesIo } from "#runtime";
import { sleep } from "../retries.js";
import { Exchange } from "../transport/exchange.js";

/** @import { Nodes } from "../nodes.js" */
/** @import { Node } from "../transport/node.js" */
/** @import { Check, CheckQueue, Undecided } from "./queue.js" */

const PROBE = { method: "GET", path: "/livez" };
/** For this many timeouts after a node has let one pass, checks wait for its probe only until that is overdue. */
const FROZEN_TIMEOUTS = 30;

export class OutageWatch {
  #nodes;
  #queue;
  /** @type {Check[][]} */
  #waiting = [];
  #isProbing = false;
  /** @type {Map<Node, Promise<void>>} The open probes. Each promise ends when checks need not wait longer. */
  #probes = new Map();

  /**
   * @param {Nodes} nodes
   * @param {CheckQueue} queue
   */
  constructor(nodes, queue) {
    this.#nodes = nodes;
    this.#queue = queue;
  }

  /** @param {Check[]} checks They have the same terms. */
  add(checks) {
    this.#waiting.push(checks);
    if (!this.#isProbing) void this.#decide();
  }

  async #decide() {
    this.#isProbing = true;
    while (this.#waiting.length > 0) {
      const groups = this.#waiting.splice(0);
      const { timeoutMs } = groups[0][0].terms;
      await Promise.all(this.#nodes.all.map((node) => this.#probes.get(node) ?? this.#probe(node, timeoutMs)));
      // The response to an earlier probe may be unread. The event loop reads its sockets between two timers.
      for (let turn = 0; turn < 2 && this.#probes.size > 0; turn++) await sleep(1);
      const outage = this.#nodes.areSilent ? outageOf(this.#nodes) : undefined;
      for (const checks of groups) {
        if (outage) for (const check of checks) this.#queue.settle(check, outage);
        else this.#queue.putBack(checks);
      }
    }
    this.#isProbing = false;
  }

  /**
   * @param {Node} node
   * @param {number} timeoutMs
   * @returns {Promise<void>}
   */
  #probe(node, timeoutMs) {
    /** @type {Promise<void>} */
    const probe = new Promise((resolve) => {
      /** @param {Exchange} exchange */
      const onEnd = (exchange) => {
        this.#probes.delete(node);
        if (!noteSilence(exchange)) node.silence = undefined;
        resolve();
      };
      // A probe that ends with its request must get its whole time, or a distant node would never be heard again.
      const isFrozen = sharesIo && performance.now() - node.timedOutAt < FROZEN_TIMEOUTS * timeoutMs;
      new Exchange(node, PROBE, timeoutMs, { onEnd, onOverdue: isFrozen ? resolve : undefined });
    });
    this.#probes.set(node, probe);
    return probe;
  }
}

/**
 * Takes the node for dead if the exchange shows that, and returns whether it does. A 5xx of a proxy is no answer.
 * @param {Exchange} exchange
 * @returns {boolean}
 */
export function noteSilence({ node, failure, status, isNodeAlive }) {
  const isSilent = failure?.kind === "unreachable" || (!isNodeAlive && failure?.kind !== "own");
  if (isSilent) node.silence = failure?.reason ?? `status ${status} from a proxy`;
  if (failure?.kind === "silent") node.timedOutAt = performance.now();
  return isSilent;
}

/** @type {(nodes: Nodes) => Undecided} */
const outageOf = (nodes) => ({ isOutage: true, reason: nodes.all.map(({ url, silence }) => `${url}: ${silence}`).join("; ") });
