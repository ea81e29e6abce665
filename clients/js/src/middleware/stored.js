// Responses of handlers: as they are kept under a key, and as they are replayed.

import { NOT_KEPT, notKept } from "../attempts.js";
import { fromBase64, fromLatin1, textOf, toBase64, toLatin1, utf8 } from "../bytes.js";
import { problem, Reply } from "./replies.js";

/** @import { Stored } from "../attempts.js" */
/** @import { HeaderList } from "./replies.js" */

/** These headers are for one client, one connection or one moment. */
const UNKEPT = ["connection", "content-length", "date", "keep-alive", "set-cookie", "traceparent", "tracestate", "trailer", "transfer-encoding", "x-request-id"];
const UNKEPT_PREFIXES = ["onceward-", "ratelimit"];
/** JSON has only text. The values of a header that is not UTF-8 are stored as Latin-1, and this header lists such names. */
const LATIN1 = "onceward-latin1";

/** @type {(name: string) => boolean} */
const isKept = (name) => !UNKEPT.includes(name) && !UNKEPT_PREFIXES.some((prefix) => name.startsWith(prefix));

/**
 * @param {number} status
 * @param {HeaderList} headers
 * @param {Uint8Array | undefined} body It is missing if it is too large or broke off.
 * @returns {Stored}
 */
export function toStored(status, headers, body) {
  if (body === undefined) return notKept(status);
  /** @type {Map<string, string[]>} */
  const kept = new Map();
  const own = headers.filter(([name]) => isKept(name));
  const inLatin1 = new Set(own.filter(([, value]) => textOf(fromLatin1(value)) === undefined).map(([name]) => name));
  for (const [name, value] of own) kept.set(name, [...(kept.get(name) ?? []), inLatin1.has(name) ? value : String(textOf(fromLatin1(value)))]);
  if (inLatin1.size > 0) kept.set(LATIN1, [[...inLatin1].join()]);
  const text = textOf(body);
  const encoded = text === undefined ? { body: toBase64(body), body_encoding: "base64" } : { body: text };
  return { status, headers: Object.fromEntries(kept), ...encoded };
}

/**
 * The response that a retry gets.
 * @param {Stored} stored
 * @param {string} [origin] What the response said to web pages of another origin is left out.
 * @returns {Reply}
 */
export function replay({ status, headers: stored, body = "", body_encoding: encoding }, origin) {
  if (stored[NOT_KEPT]) {
    return problem(409, "answer_not_kept", "the first request with this Idempotency-Key was answered, and its answer could not be kept");
  }
  /** @type {HeaderList} */
  const headers = [["cache-control", "no-store"], ["idempotent-replayed", "true"]];
  const isForOrigin = ["*", origin].includes(String(stored["access-control-allow-origin"]));
  const inLatin1 = String(stored[LATIN1] ?? "").split(",");
  for (const [spelled, values] of Object.entries(stored)) {
    // A person may have settled the key with any headers.
    const name = spelled.toLowerCase();
    if (!isKept(name) || name === "cache-control" || (name.startsWith("access-control-") && !isForOrigin)) continue;
    for (const value of [values].flat()) headers.push([name, inLatin1.includes(name) ? value : toLatin1(utf8(value))]);
  }
  return new Reply(status, headers, encoding === "base64" ? fromBase64(body) : utf8(body));
}
