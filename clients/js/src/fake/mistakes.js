// What a node refuses, and the fake only warns of.

import { utf8 } from "../bytes.js";
import { entryOf, rateOf } from "./policies.js";

/** @import { Policies } from "./policies.js" */
/** @import { Json } from "./replies.js" */

/** @typedef {[holds: unknown, rule: string][]} Rules */

const ALGORITHMS = ["token_bucket", "sliding_window", "calendar", "concurrency"];
const FIELDS = `algorithm ban_ms burst default escrow exempt keep_periods limit name notify_at notify_below
  on_unavailable overage overrides pending_shards plans rate revision shadow time_zone timeout_ms warnings`.split(/\s+/);

/** @type {(value: unknown, least: number, most: number) => boolean} */
const isWithin = (value, least, most) => value === undefined || (Number.isInteger(value) && Number(value) >= least && Number(value) <= most);

/** @type {(text: unknown) => number} */
const lengthOf = (text) => (typeof text === "string" ? utf8(text).length : 0);

/** @type {(spec: Json | undefined, item: Json) => Rules} */
export const ofItem = (spec, { rate, plan, key }) => [
  [rate ? rateOf(rate)?.tokens : spec, "the policy or the rate must exist"],
  [!plan || entryOf(spec?.plans, plan), "the policy must have the plan"],
  [isWithin(lengthOf(key), 1, 512), "a key has 1 to 512 bytes"],
];

/** @type {(items: Json[], least: number) => Rules} */
export const ofCosts = (items, least) => [[items.every(({ cost }) => isWithin(cost, least, 1e12)), `a cost is ${least} to 10^12`]];

/** @type {(policies: Policies, body: Json) => Rules} */
export const ofCheck = (policies, { checks: [...items], lease_ms: leaseMs, request_id: id, retry_id: retryId, mode }) => [
  ...items.flatMap((/** @type {Json} */ item) => ofItem(policies.specs.get(item.policy), item)),
  [isWithin(items.length, 1, 16), "a check has 1 to 16 limits"],
  ...ofCosts(items, Number(mode !== "peek")),
  [isWithin(lengthOf(id ?? "-"), 1, 64), "a request_id has 1 to 64 bytes"],
  [isWithin(lengthOf(retryId ?? "-"), 1, 64), "a retry_id has 1 to 64 bytes"],
  [!(id && retryId), "a check has a request_id or a retry_id, not both"],
  [isWithin(leaseMs, 100, 86_400_000), "a lease is 100 ms to a day"],
  [!leaseMs || id, "a lease needs a request_id"],
  [leaseMs || mode === "peek" || [...items].every((item) => policies.bucket(item).algorithm !== "concurrency"), "slots need a lease"],
];

/** @type {(name: string, spec: Json) => Rules} */
export const ofPolicy = (name, spec) => [
  [/^[a-z0-9_.-]{1,63}$/.test(name), "a name has 1 to 63 of a-z, 0-9, _, . and -"],
  [Object.keys(spec).every((field) => FIELDS.includes(field)), "a policy has no such field"],
  [!spec.algorithm || ALGORITHMS.includes(spec.algorithm), `the algorithm is one of ${ALGORITHMS.join(", ")}`],
  [
    [spec.default ?? spec, ...Object.values(spec.plans ?? {}), ...Object.values(spec.overrides ?? {})].every((options) => options === "deny" || (spec.algorithm === "concurrency" ? options?.limit : rateOf(options?.rate))),
    "a policy, a plan and an override need a rate, or for slots a limit",
  ],
  [!(["calendar", "concurrency"].includes(spec.algorithm) && (spec.shadow || spec.ban_ms)), "shadow and ban_ms are only for rates"],
  [isWithin(spec.ban_ms || undefined, 1_000, 31_536_000_000), "a ban is a second to a year"],
];

/** @type {(message: Json) => Rules} */
export const ofMessage = ({ eventType = "", eventId, payload }) => [
  [JSON.stringify(payload)?.startsWith("{") && lengthOf(JSON.stringify(payload)) <= 1 << 20, "a payload is an object of at most 1 MiB"],
  [[eventType, eventId ?? "-"].every((word) => /^[\w.-]{1,256}$/.test(word)), "an event's type and id have 1 to 256 letters, digits, _, . and -"],
];

/** @type {(body: Json) => Rules} */
export const ofKey = ({ account, key, fingerprint = "-", lease_ms: leaseMs, ttl_ms: ttlMs, response = {}, messages = [] }) => [
  [isWithin(lengthOf(fingerprint), 1, 128), "a fingerprint has 1 to 128 bytes"],
  [[account, key].every((name) => isWithin(lengthOf(name), 1, 255) && !/\p{Cc}/u.test(name)), "an account and a key have 1 to 255 bytes of text"],
  [isWithin(leaseMs, 100, 3_600_000), "a lease is 100 ms to an hour"],
  [isWithin(ttlMs, 1_000, 31_536_000_000), "a ttl is a second to a year"],
  [lengthOf(response.body) * (response.body_encoding === "base64" ? 0.75 : 1) <= 256 << 10, "a response has at most 256 KiB"],
  ...messages.flatMap(ofMessage),
];
