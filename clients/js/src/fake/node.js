// The calls that the fake knows.

import { Keys } from "./keys.js";
import { Limits } from "./limits.js";
import { ofCheck, ofCosts, ofItem, ofKey, ofMessage, ofPolicy } from "./mistakes.js";
import { Policies } from "./policies.js";
import { isSame, problem } from "./replies.js";

/** @import { Rules } from "./mistakes.js" */
/** @import { Json, Reply } from "./replies.js" */

export class FakeNode {
  policies = new Policies();
  /** @type {Map<string, Json[]>} */
  messages = new Map();
  #apps = new Set();
  /** @type {Map<string, { id: string, content: Json }>} */
  #events = new Map();
  #limits = new Limits(this.policies);
  #keys = new Keys();

  reset() {
    for (const state of [this.messages, this.#events, this.policies.assignments]) state.clear();
    [this.#limits, this.#keys] = [new Limits(this.policies), new Keys()];
  }

  /** @type {(call: string, body: Json) => { status: number, body: Json, headers: Record<string, string> }} `call` is a method and a path. */
  respond(call, requestBody) {
    const [[status, body], rules = []] = this.#reply(call, requestBody);
    /** @type {Record<string, string>} */
    const headers = {};
    const broken = rules.find(([holds]) => !holds);
    if (broken) {
      console.warn(`onceward: a real node would refuse ${call}: ${broken[1]}`);
      headers["onceward-warning"] = "1";
    }
    const [reported] = [...(body.results ?? [])].filter(({ shadow }) => !shadow).sort((one, other) => one.allowed - other.allowed || one.remaining - other.remaining);
    if (reported) Object.assign(headers, { "ratelimit-limit": `${reported.limit}`, "ratelimit-remaining": `${reported.remaining}` });
    if (reported?.retry_after_ms) headers["retry-after"] = `${Math.ceil(reported.retry_after_ms / 1_000)}`;
    return { status, body, headers };
  }

  /** @type {(call: string, body: Json) => [Reply, Rules?]} */
  #reply(call, body) {
    const [{ policies }, limits, keys, apps] = [this, this.#limits, this.#keys, this.#apps];
    /** @type {Record<string, (...names: string[]) => [Reply, Rules?]>} */
    const routes = {
      "POST /v1/limits/check": () => [limits.check(body), ofCheck(policies, body)],
      "POST /v1/limits/(extend|settle)": (name) => [limits.lease(body, name === "settle"), ofCosts(body.checks, 0)],
      "POST /v1/limits/refund": () => [limits.refund(policies.bucket(body), body)],
      "POST /v1/limits/reset": () => [limits.reset(policies.bucket(body)), [...ofItem(policies.specs.get(body.policy), body), [!["calendar", "concurrency"].includes(policies.bucket(body).algorithm), "this call resets only rates"]]],
      "GET /v1/limits/*/*": (policy, key) => [[200, limits.usage(policies.bucket({ ...body, policy, key }))], ofItem(policies.specs.get(policy), { ...body, key })],
      "DELETE /v1/limits/*/*": (policy, key) => [limits.reset(policies.bucket({ policy, key }))],
      "POST /v1/policies/*/assignments": (policy) => [policies.assign(policy, body.assignments), [...body.assignments].flatMap((item) => ofItem(policies.specs.get(policy), item))],
      "PUT /v1/policies/*": (policy) => {
        const status = policies.specs.has(policy) ? 200 : 201;
        limits.put(policy, body);
        return [[status, body], ofPolicy(policy, body)];
      },
      "POST /v1/idempotency/begin": () => [keys.begin(body), ofKey(body)],
      // The clients name the application in these messages, which creates it.
      "POST /v1/idempotency/(extend|abandon|complete)": (name) => [keys.end(name, body, (message) => apps.add(body.account) && this.#publish(body.account, message)), ofKey(body)],
      "DELETE /v1/idempotency/*/*": (account, key) => [keys.delete({ account, key })],
      "POST /v1/messages": () => {
        const results = [...body.messages].map((message) => apps.add(message.account) && this.#publish(message.account, message));
        return [[200, { results: results.map(([status, result]) => ({ ...result, status })) }]];
      },
      "POST /api/v1/app": () => {
        const id = body.uid ?? body.name;
        const status = apps.has(id) ? 200 : 201;
        apps.add(id);
        return [[status, { id }]];
      },
      "POST /api/v1/app/*/msg": (app) => {
        if (body.application?.uid === app) apps.add(app);
        return [this.#publish(app, body), [...ofMessage(body), [apps.has(app), "the application must be created first"]]];
      },
    };
    for (const [route, reply] of Object.entries(routes)) {
      const found = new RegExp(`^${route.replaceAll("*", "([^/]+)")}$`).exec(call);
      if (found) return reply(...found.slice(1).map(decodeURIComponent));
    }
    return [problem(404, "not_found", `the fake cluster has nothing at ${call.split(" ")[1]}`)];
  }

  /** @type {(app: string, message: Json) => Reply} */
  #publish(app, { eventType, eventId, payload }) {
    const [event, content] = [JSON.stringify([app, eventId ?? this.#events.size]), { eventType, payload }];
    const known = this.#events.get(event) ?? { id: `msg_${this.#events.size + 1}`, content };
    if (!this.#events.has(event)) this.messages.set(app, [...(this.messages.get(app) ?? []), content]);
    this.#events.set(event, known);
    return isSame(known.content, content) ? [202, { id: known.id }] : problem(409, "conflict", "another message has this eventId");
  }
}
