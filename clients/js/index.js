// The calls of Onceward's API that most services need, and one for any API that takes an `Idempotency-Key`.

import { performance } from "#clock";
import { addCredits, history } from "./src/billing.js";
import { groupOf } from "./src/checks/placement.js";
import { checkLength, LEASE_DEFAULT_MS, reserve } from "./src/leases.js";
import { checkCall, decide, leaseCall } from "./src/limits.js";
import { withApplication } from "./src/messages.js";
import { asName, Call, Nodes, nodesOfClients, refusal, requestedWaitMs } from "./src/nodes.js";
import { once } from "./src/once/once.js";
import { handleWebhook } from "./src/once/webhooks.js";
import { withDefaults } from "./src/options.js";
import { assign, usage } from "./src/plans.js";
import { connectionOf } from "./src/proxies/connections.js";
import { clientAddress } from "./src/proxies/proxies.js";
import { publishIn, unsentAgeMs } from "./src/receipts/events.js";
import { checkDatabase } from "./src/receipts/options.js";
import { sweep } from "./src/receipts/sweep.js";
import { keepSwept, stopSweeping } from "./src/receipts/sweeper.js";
import { checkOrRefund } from "./src/refunds.js";

export { CompletionPending, OncewardError, RateLimited, Refused, ResultNotKept, Unavailable, UnknownAddress, Unverified } from "./src/errors.js";
export { fetchOnce } from "./src/fetch-once.js";
export { RECEIPTS_MIGRATION } from "./src/receipts/table.js";

/** How many things have a known leader. With more, it starts again. */
const LEADERS_MAX = 10_000;

/** Which node leads what, as their answers say. Asking the leader directly saves a detour. */
class Leaders {
  /** The node that answered last. */
  #last = 0;
  /** The place of each node, by its number in the cluster. */
  #places = new Map();
  /** The number of the leader, by what was asked about. */
  #known = new Map();
  #ofGroups = new Map();

  first(about, nodes) {
    const leader = this.#known.get(about) ?? this.#ofGroups.get(groupOf(about));
    if (leader === undefined) return this.#last;
    if (this.#places.has(leader)) return this.#places.get(leader);
    // A leader without a place is one of the nodes that haven't answered yet.
    const places = [...this.#places.values()];
    const unknown = Array.from({ length: nodes }, (_, place) => place).find((place) => !places.includes(place));
    return unknown ?? this.#last;
  }

  learn(about, place, headers) {
    this.#last = place;
    const own = headers["onceward-node"];
    if (own === undefined) return;
    this.#places.set(own, place);
    const leader = headers["onceward-leader"] ?? own;
    if (about === undefined || this.#known.get(about) === leader) return;
    if (this.#known.size >= LEADERS_MAX) this.#known.clear();
    this.#known.set(about, leader);
    const group = groupOf(about);
    if (this.#ofGroups.size >= LEADERS_MAX) this.#ofGroups.clear();
    if (group !== undefined) this.#ofGroups.set(group, leader);
  }
}

export class Onceward {
  #nodes;

  constructor(nodes, options = {}) {
    this.#nodes = new Nodes(nodes, options, new Leaders());
    nodesOfClients.set(this, this.#nodes);
    if (options.database !== undefined) keepSwept({ nodes: this.#nodes, database: checkDatabase(options.database) });
  }

  async close() {
    const [sending, end] = [stopSweeping(this.#nodes), performance.now() + this.#nodes.deadlineMs];
    if (sending.length > 0) {
      const deadline = new Promise((resolve) => setTimeout(resolve, this.#nodes.deadlineMs).unref());
      await Promise.race([Promise.all(sending), deadline]);
    }
    if (!this.#nodes.backlog.isEmpty) await this.#nodes.backlog.finish(end);
    this.#nodes.close();
  }

  clientAddress(request) {
    return clientAddress(connectionOf(request), this.#nodes.proxies);
  }

  async check(policy, key, cost = 1, { plan, ...options } = {}) {
    return await this.checkAll([{ policy, key, cost, plan }], options);
  }

  async checkAll(limits, options) {
    const { requestId, leaseMs } = withDefaults(options, { requestId: undefined, leaseMs: undefined });
    if ((requestId ?? leaseMs) === undefined) return decide(await checkOrRefund(this.#nodes, limits));
    return decide(await this.#nodes.requestCheck(checkCall(limits, requestId, leaseMs)));
  }

  async reserve(limits, work, options) {
    return await reserve(this.#nodes, limits, work, withDefaults(options, { leaseMs: LEASE_DEFAULT_MS }).leaseMs);
  }

  async extendLease(limits, requestId, leaseMs) {
    checkLength(leaseMs);
    return decide(await this.#nodes.request(leaseCall(limits, requestId, leaseMs)));
  }

  async settleLease(limits, requestId) {
    return decide(await this.#nodes.request(leaseCall(limits, requestId)));
  }

  async usage(policy, key, options) {
    return await usage(this.#nodes, policy, key, withDefaults(options, { plan: undefined }).plan);
  }

  async assign(policy, key, change) {
    await this.assignAll(policy, [{ ...change, key }]);
  }

  async assignAll(policy, assignments) {
    await assign(this.#nodes, policy, assignments);
  }

  async addCredits(policy, key, amount, options) {
    return await addCredits(this.#nodes, policy, key, { amount, ...withDefaults(options, { purchaseId: undefined, expiresAt: undefined }) });
  }

  async history(policy, key) {
    return await history(this.#nodes, policy, key);
  }

  async once(account, key, work, options = {}) {
    return (await this.onceOutcome(account, key, work, options)).value;
  }

  async onceOutcome(account, key, work, options = {}) {
    return await once(this.#nodes, { account, key }, work, options);
  }

  async sweep(database = this.#nodes.database) {
    return await sweep({ nodes: this.#nodes, database: checkDatabase(database) });
  }

  async unsentAgeMs(database = this.#nodes.database) {
    return await unsentAgeMs({ nodes: this.#nodes, database: checkDatabase(database) });
  }

  async handleWebhook(sender, webhook, handler) {
    return await handleWebhook(this.#nodes, sender, webhook, handler);
  }

  async publish(app, eventType, payload, options = {}) {
    const given = typeof options === "object" && options !== null ? options : { eventId: options };
    const { eventId, transaction } = withDefaults(given, { eventId: crypto.randomUUID(), transaction: undefined });
    // A transaction that turns out to be undefined must not let the event leave by itself.
    if ("transaction" in given) {
      await publishIn(this.#nodes, transaction, { account: app, eventType, payload, eventId: asName(eventId) });
      return asName(eventId);
    }
    const path = `/api/v1/app/${encodeURIComponent(app)}/msg`;
    const answer = await this.#nodes.request(new Call("POST", path, withApplication({ eventType, eventId: asName(eventId), payload }, String(app)), app));
    if (answer.status !== 202) throw refusal(answer);
    return answer.json.id;
  }

  async putPolicy(name, policy) {
    const answer = await this.#nodes.request(new Call("PUT", `/v1/policies/${encodeURIComponent(name)}`, policy));
    if (!answer.ok) throw refusal(answer);
  }

  async request(method, path, body) {
    return (await this.#nodes.request(new Call(method, path, body, undefined, requestedWaitMs(path, body)))).toResponse(path);
  }
}
