// Holds a response of Node's HTTP server back until it is stored, for Express and Fastify.

import { BODY_BYTES_MAX, RENEW_MAX_MS } from "../attempts.js";
import { hideHangUp } from "./hang-up.js";
import { isLimitHeader, limitHeadersOf, setLimitHeaders } from "./limit-headers.js";
import { HANDLER_FAILED } from "./replies.js";

/** @import { OutgoingHttpHeaders, ServerResponse } from "node:http" */
/** @import { RunningAttempt } from "./attempt.js" */
/** @import { HeaderList, Reply } from "./replies.js" */

/** @typedef {Record<string, OutgoingHttpHeaders[string]>} HeaderRecord */

/** After its client has left, a response counts as broken off if it pauses this long. */
const SILENCE_MAX_MS = 60_000;

/**
 * Sets the status and the headers of a reply.
 * @param {ServerResponse} response
 * @param {Reply} reply
 * @param {HeaderRecord} earlier The headers that earlier middleware has set.
 */
export function setHead(response, { status, headers }, earlier) {
  for (const name of response.getHeaderNames()) response.removeHeader(name);
  response.statusCode = status;
  response.statusMessage &&= "";
  setHeaders(response, earlier);
  setHeaders(response, headers.filter(([name]) => !isLimitHeader(name)));
  const own = new Map(headers);
  if (own.has("ratelimit-remaining")) setLimitHeaders(response, limitHeadersOf((name) => own.get(name)), (name, value) => response.setHeader(name, value), true);
}

/**
 * Collects what the handler writes, ends the attempt with it, and only then sends it. None of that needs the client.
 *
 * Later middleware wraps the same methods. So they stay in place, and pass calls on once the response is released.
 * @param {ServerResponse} response
 * @param {RunningAttempt} attempt
 * @param {HeaderRecord} earlier The headers that earlier middleware has set. It sets them for a replay, too.
 */
export function hold(response, attempt, earlier) {
  /** @type {Record<string, Function>} */
  const original = { writeHead: response.writeHead, flushHeaders: response.flushHeaders, write: response.write, end: response.end };
  /** @type {"collecting" | "storing" | "released" | "replaced"} */
  let state = "collecting";
  /** @type {{ status: number, headers: HeaderRecord } | undefined} */
  let head;
  /** @type {Buffer[]} */
  const chunks = [];
  let length = 0;
  let heldMax = BODY_BYTES_MAX;
  let hasEnded = false;
  /** @type {NodeJS.Timeout | undefined} */
  let silence;
  let hasLeft = false;
  const reveal = hideHangUp(response, {
    onLeave() {
      hasLeft = true;
      watchSilence();
    },
    onBreak: () => finish(false),
  });

  /** @type {(isWhole: boolean) => Promise<void>} */
  async function store(isWhole) {
    if (state !== "collecting") return;
    state = "storing";
    clearTimeout(silence);
    // With a receipt, a response that breaks off is rolled back, so nothing of it may be sent.
    const isUndone = attempt.hasReceipt && !isWhole && length <= heldMax;
    let reply = await (head && !isUndone
      ? attempt.finish(head.status, added(head.headers, earlier), isWhole ? Buffer.concat(chunks) : undefined)
      : attempt.finish(HANDLER_FAILED.status, HANDLER_FAILED.headers, HANDLER_FAILED.body));
    if (isUndone) reply ??= HANDLER_FAILED;
    state = "released";
    reveal();
    for (const name of ["headersSent", "writableEnded"]) Reflect.deleteProperty(response, name);
    if (head === undefined) return;
    // A second response, such as an error handler's, changes nothing of the first.
    response.statusCode = head.status;
    for (const name of response.getHeaderNames()) if (!(name in head.headers)) response.removeHeader(name);
    for (const [name, value] of Object.entries(head.headers)) if (response.getHeader(name) !== value) response.setHeader(name, value ?? "");
    if (reply) {
      setHead(response, reply, earlier);
      original.end.call(response, reply.body);
      state = "replaced";
    } else if (hasEnded) {
      original.end.call(response, Buffer.concat(chunks));
    } else if (original.write.call(response, Buffer.concat(chunks))) {
      response.emit("drain");
    }
  }

  /** @type {(isWhole: boolean) => void} */
  const finish = (isWhole) => void store(isWhole).catch((error) => response.destroy(error));

  function watchSilence() {
    clearTimeout(silence);
    if (state !== "collecting" || !hasLeft) return;
    // Nobody knows the outcome of a handler that never responds, so its key follows `onLeaseExpiry`.
    silence = (head ? setTimeout(finish, SILENCE_MAX_MS, false) : setTimeout(reveal, RENEW_MAX_MS)).unref();
  }

  /** @type {(chunk: unknown, encoding: unknown) => void} */
  function collect(chunk, encoding) {
    if (head === undefined) response.writeHead(response.statusCode);
    if (hasEnded || state === "replaced" || !chunk || typeof chunk === "function") return;
    const bytes = Buffer.from(/** @type {string} */ (chunk), /** @type {BufferEncoding} */ (typeof encoding === "string" ? encoding : "utf8"));
    chunks.push(bytes);
    length += bytes.length;
  }

  /** @type {Record<string, (...args: any[]) => unknown>} */
  const held = {
    writeHead(status, ...rest) {
      if (head !== undefined) return response;
      if (typeof rest[0] === "string") response.statusMessage = rest.shift();
      response.statusCode = status;
      setHeaders(response, rest[0] ?? rest[1] ?? {});
      head = { status, headers: response.getHeaders() };
      if (attempt.passesAtOnce(head.headers["content-type"])) heldMax = 0;
      return response;
    },
    flushHeaders() {
      collect(undefined, undefined);
      if (attempt.key === undefined) heldMax = 0;
    },
    write(...args) {
      collect(args[0], args[1]);
      if (typeof args.at(-1) === "function") process.nextTick(args.at(-1));
      if (length > heldMax) finish(false);
      watchSilence();
      return state !== "storing";
    },
    end(...args) {
      collect(args[0], args[1]);
      if (typeof args.at(-1) === "function") response.once("finish", args.at(-1));
      hasEnded = true;
      finish(length <= heldMax);
      return response;
    },
  };
  for (const name of Object.keys(held)) {
    Reflect.set(response, name, (/** @type {unknown[]} */ ...args) => (state === "released" ? original : held)[name].apply(response, args));
  }
  // Frameworks read these to decide whether they still have to respond.
  Object.defineProperty(response, "headersSent", { configurable: true, get: () => head !== undefined });
  Object.defineProperty(response, "writableEnded", { configurable: true, get: () => hasEnded });
}

/**
 * Takes headers in each form that `writeHead` takes: an object, a list of pairs, or names and values in one list.
 * @param {ServerResponse} response
 * @param {HeaderRecord | any[]} headers
 */
function setHeaders(response, headers) {
  const list = Array.isArray(headers) ? headers : Object.entries(headers);
  const flat = Array.isArray(list[0]) ? list.flat() : list;
  /** @type {Map<string, string[]>} */
  const byName = new Map();
  for (let at = 0; at < flat.length; at += 2) {
    const name = flat[at].toLowerCase();
    if (flat[at + 1] !== undefined) byName.set(name, [...(byName.get(name) ?? []), ...[flat[at + 1]].flat().map(String)]);
  }
  for (const [name, values] of byName) response.setHeader(name, values.length === 1 ? values[0] : values);
}

/**
 * @param {HeaderRecord} headers
 * @param {HeaderRecord} earlier
 * @returns {HeaderList}
 */
function added(headers, earlier) {
  const own = Object.entries(headers).filter(([name, value]) => String(value) !== String(earlier[name]));
  return own.flatMap(([name, values]) => [values].flat().map((value) => /** @type {[string, string]} */ ([name, String(value)])));
}
