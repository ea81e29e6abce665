// The responses that the middleware sends instead of the handler's. Its errors have the statuses and codes of a gate's.

import { utf8 } from "../bytes.js";

/** @import { Decision, RefusalBody } from "../../index.js" */
/** @import { Bytes } from "../bytes.js" */

/** @typedef {[name: string, value: string][]} HeaderList Names are in lower case, and values have one character for each byte. */

/** @type {Record<number, string>} */
const TITLES = {
  400: "Bad Request",
  401: "Unauthorized",
  409: "Conflict",
  413: "Payload Too Large",
  422: "Unprocessable Entity",
  429: "Too Many Requests",
  500: "Internal Server Error",
  503: "Service Unavailable",
  504: "Gateway Timeout",
};

export class Reply {
  /**
   * @param {number} status
   * @param {HeaderList} headers
   * @param {Bytes} body
   */
  constructor(status, headers, body) {
    this.status = status;
    this.headers = headers;
    this.body = body;
  }

  /**
   * @param {Headers} [earlier] The headers that earlier middleware has set.
   * @returns {Response}
   */
  toResponse(earlier) {
    const headers = new Headers(earlier);
    for (const [name] of this.headers) headers.delete(name);
    for (const [name, value] of this.headers) headers.append(name, value);
    return new Response(this.body.length > 0 ? this.body : null, { status: this.status, headers });
  }
}

/**
 * @param {number} status
 * @param {string} code
 * @param {string} detail
 * @param {number} [retryAfterMs]
 * @param {string} [reason]
 * @returns {Reply}
 */
export function problem(status, code, detail, retryAfterMs, reason) {
  /** @type {HeaderList} */
  const headers = [["content-type", "application/problem+json"]];
  if (retryAfterMs !== undefined) headers.push(["retry-after", String(Math.max(Math.ceil(retryAfterMs / 1_000), 1))]);
  const body = { type: "about:blank", title: TITLES[status], status, detail, code, retry_after_ms: retryAfterMs, reason };
  return new Reply(status, headers, utf8(JSON.stringify(body)));
}

/**
 * @param {Decision} decision
 * @param {RefusalBody} own What the option `refusal` has returned.
 * @returns {Promise<Reply>}
 */
export async function tooMany({ retryAfterMs, headers, reason, limit }, own) {
  const causes = {
    rate: `the rate limit of ${limit} is used up`,
    quota: `the quota of ${limit} is used up`,
    slots: `all ${limit} slots are in use`,
    no_plan: "the key has no plan, or is blocked",
    banned: "the key is banned",
  };
  const detail = `${(reason && causes[reason]) ?? "too many requests"}; ${advice(retryAfterMs)}`;
  const usual = problem(429, "rate_limited", detail, retryAfterMs ?? undefined, reason);
  const fixed = { ...Object.fromEntries(usual.headers.filter(([name]) => name === "retry-after")), ...headers };
  const content = own === undefined || own === null ? usual : await contentOf(own);
  return new Reply(429, [...content.headers.filter(([name]) => !Object.hasOwn(fixed, name)), ...Object.entries(fixed)], content.body);
}

/** @param {number | null} waitMs */
function advice(waitMs) {
  if (waitMs === null) return "asking again does not help";
  const units = Object.entries({ days: 86_400_000, hours: 3_600_000, minutes: 60_000, seconds: 1_000 });
  const unit = units.find(([, unitMs]) => waitMs >= 2 * unitMs);
  return unit ? `ask again in about ${Math.round(waitMs / unit[1])} ${unit[0]}` : `ask again in ${waitMs} ms`;
}

/**
 * @param {string | object} own
 * @returns {Promise<{ headers: HeaderList, body: Bytes }>}
 */
async function contentOf(own) {
  if (typeof own === "string") return { headers: [["content-type", "text/plain; charset=utf-8"]], body: utf8(own) };
  if (own instanceof Uint8Array) return { headers: [["content-type", "application/octet-stream"]], body: new Uint8Array(own) };
  if (typeof own !== "object") throw new TypeError(`refusal must return a string, bytes, an object for JSON or a Response, not a ${typeof own}`);
  // Servers replace the global class, so `instanceof` would miss some responses. The copy lets one Response serve all
  // refusals.
  if (!("arrayBuffer" in own && "clone" in own)) return { headers: [["content-type", "application/json"]], body: utf8(JSON.stringify(own)) };
  const response = /** @type {Response} */ (own).clone();
  return { headers: [...response.headers], body: new Uint8Array(await response.arrayBuffer()) };
}

/** @type {(detail: string) => Reply} */
export const invalid = (detail) => problem(400, "invalid_request", detail);

/** @type {(why: string) => Reply} */
export const unavailable = (why) => problem(503, "unavailable", `not applied: ${why}`, 1_000);

export const IN_PROGRESS = problem(409, "in_progress", "a request is outstanding for this Idempotency-Key: send yours again to get its answer", 1_000);
export const INCOMPLETE = invalid("the body of the request is incomplete");
export const HANDLER_FAILED = problem(500, "handler_failed", "the handler failed while it was running");
