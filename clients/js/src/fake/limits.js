// What keys have used and reserved.

import { problem } from "./replies.js";

/** @import { Bucket, Policies } from "./policies.js" */
/** @import { Json, Reply } from "./replies.js" */

/** @typedef {{ result: Json, isLeased: boolean, cost: number, ended?: number }} Admitted It has ended with a settlement or a refund of that much. */
/** @typedef {{ spent: number, admitted: Map<unknown, Admitted>, banMs?: number }} State No time passes here, so a ban lasts until a reset. */

/** No time passes here, so a quota has one period. */
const PERIOD = { start: "2000-01-01T00:00:00.000Z", end: "3000-01-01T00:00:00.000Z" };
const MISMATCH = problem(422, "fingerprint_mismatch", "this request_id was used with other costs");
const ENDED = problem(409, "conflict", "the lease of this request_id has ended");

/** @type {(id: unknown, isLeased: boolean) => string} */
const nameOf = (id, isLeased) => JSON.stringify([id, isLeased]);

/** @type {(banMs: number) => Json} */
const banned = (banMs) => ({ allowed: false, reason: "banned", remaining: 0, retry_after_ms: banMs });

export class Limits {
  /** @type {Map<string, State>} */
  #states = new Map();
  #policies;

  /** @param {Policies} policies */
  constructor(policies) {
    this.#policies = policies;
  }

  /** @type {(body: Json) => Reply} */
  check(body) {
    const buckets = [...body.checks].map((item) => this.#policies.bucket(item));
    const retryId = buckets.some(({ algorithm }) => algorithm === "calendar") ? body.retry_id : undefined;
    const [status, outcome] = this.#besideShadows({ ...body, request_id: body.request_id ?? retryId }, (part) => this.#check(part), true);
    /** @type {(result: Json, index: number) => Json} */
    const withChoice = (result, index) => ({ ...result, on_unavailable: buckets[index].onUnavailable });
    return [status, { ...outcome, results: outcome.results?.map(withChoice) }];
  }

  /** @type {(body: Json, settles: boolean) => Reply} */
  lease(body, settles) {
    return this.#besideShadows(body, (part) => this.#lease(part, settles), false);
  }

  /**
   * Decides each shadow policy alone, and adds its result to those of the other limits.
   * @type {(body: Json, decide: (part: Json) => Reply, hasVerdict: boolean) => Reply}
   */
  #besideShadows(body, decide, hasVerdict) {
    const buckets = [...body.checks].map((item) => this.#policies.bucket(item));
    const names = buckets.map(({ name, isShadow }) => (isShadow ? name : ""));
    /** @type {(name: string) => Reply} */
    const decideFor = (name) => decide({ ...body, checks: [...body.checks].filter((_, index) => names[index] === name) });
    const shadows = new Map([...new Set(names)].filter(Boolean).map((name) => [name, decideFor(name)[1].results?.[0]]));
    const reply = decideFor("");
    for (const [index, bucket] of buckets.entries()) {
      if (!bucket.isShadow) continue;
      const reported = shadows.get(bucket.name);
      const passed = { allowed: true, retry_after_ms: 0, reason: undefined, denied_by: undefined, shadow: true };
      const verdict = reported && hasVerdict ? { would_refuse: !reported.allowed } : {};
      reply[1].results?.splice(index, 0, { ...(reported ?? this.#result(bucket, false)), ...passed, ...verdict });
    }
    return reply;
  }

  /** @type {(body: Json) => Reply} */
  #check({ checks, request_id: id, lease_ms: leaseMs, mode }) {
    const hasLease = leaseMs !== undefined;
    const items = [...checks].map((item) => ({ bucket: this.#policies.bucket(item), cost: item.cost ?? 1, isLeased: hasLease && item.reserve !== false }));
    /** @type {(bucket: Bucket) => number} */
    const total = ({ name }) => items.reduce((sum, { bucket, cost }) => sum + (bucket.name === name ? cost : 0), 0);
    /** @type {(admitted?: Admitted) => Admitted | undefined} After a refund, the id takes tokens again. */
    const unlessRefunded = (admitted) => (admitted?.isLeased || admitted?.ended === undefined ? admitted : undefined);
    const known = new Map(items.map(({ bucket, isLeased }) => [bucket.name, unlessRefunded(this.#stateOf(bucket).admitted.get(nameOf(id, isLeased)))]));
    for (const { bucket } of items) {
      const found = known.get(bucket.name);
      if (found && found.cost !== total(bucket)) return MISMATCH;
      if (found?.isLeased && found.ended !== undefined) return ENDED;
    }
    const decide = () => decision(items.map(({ bucket }) => known.get(bucket.name)?.result ?? this.#result(bucket, hasLease, total(bucket))));
    const [status, outcome] = decide();
    if (mode === "peek") return [status, outcome];
    if (status !== 200) return decision(items.map(({ bucket }, index) => this.#ban(bucket, total(bucket), outcome.results[index])));
    for (const { bucket, isLeased } of items) {
      if (known.get(bucket.name)) continue;
      const [state, admitted] = [this.#stateOf(bucket), { isLeased, cost: total(bucket), result: {} }];
      if (!isLeased && !bucket.exempt) state.spent += admitted.cost;
      if (typeof id === "string") state.admitted.set(nameOf(id, isLeased), admitted);
      admitted.result = this.#result(bucket, hasLease);
      known.set(bucket.name, admitted);
    }
    return decide();
  }

  /** @type {(bucket: Bucket, cost: number, result: Json) => Json} Bans a key whose own spending has caused this result. */
  #ban(bucket, cost, result) {
    const [state, spare] = [this.#stateOf(bucket), result.limit - cost];
    if (!bucket.banMs || bucket.isShadow || result.reason !== "rate" || spare < 0 || spare >= state.spent) return result;
    state.banMs = bucket.banMs;
    return { ...result, ...banned(state.banMs) };
  }

  /** @type {(policy: string, spec: Json) => void} A token bucket keeps its remaining tokens. Without `overrides`, blocked keys stay blocked. */
  put(policy, spec) {
    const blocks = Object.entries(this.#policies.specs.get(policy)?.overrides ?? {}).filter(([, own]) => own === "deny");
    if (blocks.length > 0) spec.overrides ??= Object.fromEntries(blocks);
    const names = [...this.#states.keys()].filter((name) => name.startsWith(`${policy}\n`));
    const before = names.map((name) => this.#policies.bucket({ policy, key: name.slice(policy.length + 1) }));
    this.#policies.specs.set(policy, spec);
    for (const old of before) {
      const [{ limit, algorithm }, state] = [this.#policies.bucket({ policy, key: old.key }), this.#stateOf(old)];
      if (state.spent && old.limit && limit && algorithm === "token_bucket") state.spent = Math.max(state.spent + limit - old.limit, 0);
    }
  }

  /** @type {(body: Json, settles: boolean) => Reply} */
  #lease({ checks, request_id: id }, settles) {
    /** @type {Reply | undefined} */
    let refusal;
    const results = [...checks].map((item) => {
      const bucket = this.#policies.bucket(item);
      const known = this.#stateOf(bucket).admitted.get(nameOf(id, true));
      const cost = bucket.algorithm === "concurrency" || bucket.exempt ? 0 : Math.max(item.cost ?? known?.cost, 0);
      if (!known) refusal = problem(404, "not_found", "this request_id has no lease");
      else if (known.ended !== undefined) refusal = !settles ? ENDED : known.ended === cost ? refusal : MISMATCH;
      else if (settles) this.#stateOf(bucket).spent += known.ended = cost;
      return this.#result(bucket, false);
    });
    return refusal ?? decision(results);
  }

  /** @type {(bucket: Bucket, body: Json) => Reply} */
  refund(bucket, { request_id: id, cost = 1 }) {
    const state = this.#stateOf(bucket);
    const known = state.admitted.get(nameOf(id, false)) ?? (bucket.isShadow ? { cost: 0, ended: 0 } : undefined);
    if (!known) return problem(404, "not_found", "no check with this request_id was admitted");
    if (known.ended === undefined) state.spent -= known.ended = Math.min(cost, known.cost, state.spent);
    const { limit, remaining } = this.usage(bucket);
    return [200, { credited: known.ended, limit, remaining }];
  }

  /** @type {(bucket: Bucket) => Reply} */
  reset({ name }) {
    this.#states.delete(name);
    return [204, {}];
  }

  /** @param {Bucket} bucket */
  usage(bucket) {
    const [{ algorithm, plan, exempt, assignment, limit = 0 }, state] = [bucket, this.#stateOf(bucket)];
    const held = [...state.admitted.values()].reduce((sum, { isLeased, ended, cost }) => sum + (isLeased && ended === undefined && !exempt ? cost : 0), 0);
    const spent = bucket.limit === undefined ? 0 : state.spent;
    const [used, reserved] = algorithm === "concurrency" ? [spent + held, 0] : [spent, held];
    const [remaining, debt] = [Math.max(limit - spent - held, 0), Math.max(spent - limit, 0)];
    const period = algorithm === "calendar" && !exempt && bucket.limit !== undefined ? PERIOD : null;
    return { algorithm, plan, exempt, assignment, limit, used, reserved, remaining, debt, reset_after_ms: 1_000, period };
  }

  /** @type {(bucket: Bucket) => State} */
  #stateOf({ name }) {
    const state = this.#states.get(name) ?? { spent: 0, admitted: new Map() };
    this.#states.set(name, state);
    return state;
  }

  /** @type {(bucket: Bucket, hasLease: boolean, cost?: number) => Json} With a cost, it says whether that fits. */
  #result(bucket, hasLease, cost) {
    const { limit, remaining, plan, used, reserved, debt, period } = this.usage(bucket);
    const kind = { calendar: "quota", concurrency: "slots" }[bucket.algorithm] ?? "rate";
    const { banMs } = this.#stateOf(bucket);
    const more = hasLease || kind !== "rate" || plan || reserved || banMs ? { plan: plan ?? undefined, used, reserved, debt } : undefined;
    const result = { policy: bucket.policy, key: bucket.key, allowed: true, limit, remaining, retry_after_ms: 0, reset_after_ms: 1_000, ...more, ...(period && { period }) };
    if (cost === undefined || bucket.exempt) return result;
    if (banMs) return { ...result, ...banned(banMs), denied_by: "usage" };
    if (bucket.limit !== undefined && cost <= remaining) return result;
    const refused = { ...result, allowed: false, reason: bucket.limit === undefined ? "no_plan" : kind, retry_after_ms: null };
    // A limit of 0 stands for an empty bucket.
    if (bucket.limit === undefined || (cost > limit && limit > 0)) return refused;
    return { ...refused, retry_after_ms: 1_000, denied_by: more && (cost <= limit - used ? "reservations" : "usage") };
  }
}

/** @type {(results: Json[]) => Reply} */
function decision(results) {
  const reason = results.find(({ allowed }) => !allowed)?.reason;
  return reason ? [429, { allowed: false, code: "rate_limited", reason, results }] : [200, { allowed: true, results }];
}
