// Begins the key of a request of Node's HTTP server, for Express and Fastify.

import { boundaryOf } from "../multipart.js";
import { writeResult } from "../results.js";
import { waive } from "./admission.js";
import { RunningAttempt } from "./attempt.js";
import { watchReads } from "./fingerprint.js";
import { INCOMPLETE } from "./replies.js";
import { bytesOfUpload } from "./uploads.js";

/** @import { IncomingMessage } from "node:http" */
/** @import { KeyHandler } from "./idempotency.js" */
/** @import { Reply } from "./replies.js" */

/** Where the usual parsers put a body. */
const PARSED = ["body", "rawBody", "fields", "file", "files"];

/**
 * @template {{ body?: unknown, originalUrl: string }} R
 * @param {KeyHandler<R>} keyHandler
 * @param {R} request The framework's request.
 * @param {IncomingMessage} raw
 * @returns {Promise<RunningAttempt | Reply | undefined>}
 */
export async function begin(keyHandler, request, raw) {
  const hasBody = Number(raw.headers["content-length"]) > 0 || raw.headers["transfer-encoding"] !== undefined || raw.httpVersionMajor > 1;
  let isUnread = false;
  const begun = await keyHandler.begin(request, {
    method: raw.method ?? "",
    target: request.originalUrl,
    header: (name) => raw.headers[name]?.toString(),
    // The requests that tools for tests and serverless hosts make may lack the raw headers.
    isRepeated: (name) => raw.rawHeaders?.filter((text, at) => at % 2 === 0 && text.toLowerCase() === name).length > 1,
    async body(bytesMax) {
      // A listener of earlier middleware may have taken the data while the options' functions ran.
      isUnread = hasBody && !raw.readableDidRead && !raw.readableEnded && !isParsedElsewhere(request, raw);
      return isUnread ? await peek(raw, bytesMax) : hasBody ? await parsed(request, raw) : Buffer.alloc(0);
    },
    watchUnparsed: (onRead) => watchReads(request, isUnread ? PARSED : [], onRead),
  });
  if (!(begun instanceof RunningAttempt) || begun.key === undefined) return begun;
  if (isUnread && raw.destroyed && !raw.readableEnded) {
    // The client has left, and Node has dropped the body that the handler would read. The retry brings it again.
    begun.release();
    await waive(request);
    await begun.finish(INCOMPLETE.status, [], undefined);
    return INCOMPLETE;
  }
  // A retry may come from a client that reads no compressed responses.
  raw.headers["accept-encoding"] = "identity";
  return begun;
}

/**
 * Whether the body was parsed without a read of this stream, as Fastify's `inject` and some serverless hosts do it.
 * Express 4 sets an empty object for every body that its parsers skip.
 * @param {{ body?: unknown }} request
 * @param {IncomingMessage} raw
 * @returns {boolean}
 */
function isParsedElsewhere({ body }, raw) {
  return body !== undefined && body !== null && body !== raw && Object.keys(body).length > 0;
}

/**
 * Whether the body is the empty object that Express 4 sets if its parsers skip a request. Only that version has `param`.
 * Its parsers mark a parsed request with `_body`. Without that mark, an empty object is refused, which is safe.
 * @param {{ body?: unknown, _body?: boolean, param?: unknown }} request
 * @param {IncomingMessage} raw
 * @returns {boolean}
 */
function isPlaceholder({ body, _body: isParsed, param }, raw) {
  return typeof param === "function" && !isParsed && JSON.stringify(body) === "{}" && raw.headers["content-length"] !== "2";
}

/**
 * The bytes that stand for a body which a parser has read already.
 * @param {{ body?: unknown, isMultipart?: () => boolean }} request
 * @param {IncomingMessage} raw
 * @returns {Promise<Uint8Array>}
 */
async function parsed(request, raw) {
  const { body } = request;
  if (body instanceof Uint8Array) return body;
  const isAttached = body && request.isMultipart?.();
  const upload = isAttached ? await bytesOfUpload(body) : undefined;
  if (upload) return Buffer.from(upload);
  // Other parsers of uploads keep the files elsewhere, so the fingerprint would not cover them.
  if (isAttached || (raw.readableDidRead && (body === undefined || isPlaceholder(request, raw) || boundaryOf(raw.headers["content-type"] ?? "") !== undefined))) {
    throw new Error("onceward: the body of the request is gone; put the idempotency middleware before the one that reads it");
  }
  return Buffer.from(writeResult(body).body ?? "");
}

/**
 * Reads the body and puts it back, so that a later parser finds it.
 * @param {IncomingMessage} raw
 * @param {number} bytesMax
 * @returns {Promise<Uint8Array | Reply>}
 */
function peek(raw, bytesMax) {
  return new Promise((resolve) => {
    /** @type {Buffer[]} */
    const chunks = [];
    let length = 0;
    /** @type {(result: Uint8Array | Reply) => void} */
    const done = (result) => {
      raw.off("readable", read).off("end", read).off("close", leave);
      resolve(result);
    };
    const leave = () => done(INCOMPLETE);
    const read = () => {
      for (let chunk; length <= bytesMax && (chunk = raw.read()) !== null; length += chunk.length) chunks.push(chunk);
      const isWhole = raw.complete || raw.readableEnded || length === Number(raw.headers["content-length"]);
      if (!isWhole && length <= bytesMax) return;
      const body = Buffer.concat(chunks);
      done(body);
      // The stream ends on the next tick unless it has data again by then. The rest of a refused body is dropped.
      if (length > bytesMax) raw.resume();
      else if (length > 0) raw.unshift(body);
    };
    if (raw.destroyed) leave();
    else raw.on("readable", read).on("end", read).on("close", leave);
  });
}
