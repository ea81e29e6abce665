// Which limit a key has.

/** @import { Json, Reply } from "./replies.js" */

/** @typedef {ReturnType<Policies["bucket"]>} Bucket Its limit is missing if the key is denied. */

const UNITS = ["second", "minute", "hour", "day", "week", "month", "year", "millisecond"];

/** @type {(object: Json | undefined, name: string) => any} */
export const entryOf = (object, name) => (Object.hasOwn(object ?? {}, name) ? object?.[name] : undefined);

export class Policies {
  /** @type {Map<string, Json>} */
  specs = new Map();
  /** @type {Map<string, Json>} */
  assignments = new Map();

  /** @param {Json} item */
  bucket(item) {
    const [policy, key] = [item.rate ? (rateOf(item.rate)?.name ?? item.rate) : item.policy, String(item.key)];
    const [name, spec] = [`${policy}\n${key}`, item.rate ? item : (this.specs.get(policy) ?? {})];
    const [assignment = null, own] = [this.assignments.get(name), entryOf(spec.overrides, key)];
    const named = item.plan ?? assignment?.plan;
    const plan = !own && entryOf(spec.plans, named) ? named : null;
    const options = own ?? (plan ? spec.plans[plan] : spec);
    /** @type {number | undefined} */
    const limit = options.burst ?? options.limit ?? rateOf(options.rate)?.tokens ?? ([options, options.default].includes("deny") ? undefined : 1e12);
    const exempt = own !== "deny" && [spec.exempt ?? []].flat().some((one) => (one.endsWith("*") ? key.startsWith(one.slice(0, -1)) : key === one));
    const [algorithm, isShadow, banMs] = [String(spec.algorithm ?? "token_bucket"), Boolean(spec.shadow), Number(spec.ban_ms ?? 0)];
    const choice = spec.on_unavailable ?? (["calendar", "concurrency"].includes(algorithm) ? "deny" : "local");
    /** @type {string | undefined} What a check's result says. */
    const onUnavailable = isShadow || choice === "local" ? undefined : choice;
    return { name, policy, key, algorithm, limit, plan, exempt, assignment, isShadow, banMs, onUnavailable };
  }

  /** @type {(policy: string, changes: Json[]) => Reply} */
  assign(policy, changes) {
    for (const change of changes) {
      const name = `${policy}\n${change.key}`;
      const assignment = { plan: null, anchor: null, ...this.assignments.get(name), ...change };
      if (assignment.plan ?? assignment.anchor) this.assignments.set(name, assignment);
      else this.assignments.delete(name);
    }
    return [200, { assigned: changes.length }];
  }
}

/**
 * @param {unknown} text
 * @returns {{ tokens: number, name: string } | undefined} The usual spellings of a rate have one name.
 */
export function rateOf(text) {
  const [, amount, every, word = "-"] = /^(\d*\.?\d+)(?:r|req|requests?)?(?:\/|per)(\d*)([a-z]+)$/.exec(String(text).toLowerCase().replace(/\s/g, "")) ?? [];
  const unit = UNITS.find((one) => one.startsWith(word.replace("hr", "h").replace(/ms(ec)?/, "milli").replace(/s$/, "")));
  // 2.5 an hour are 5 in two hours.
  let tokens = Number(amount);
  for (let windows = 2; tokens % 1 > 0; windows++) tokens = Number((Number(amount) * windows).toFixed(6));
  return unit ? { tokens, name: `=${amount}/${every || 1}${unit}` } : undefined;
}
