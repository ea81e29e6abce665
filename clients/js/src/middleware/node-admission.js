// Ends an admission with a response of Node's HTTP server, for Express and Fastify.

import { asFailure, isFailure, lengthOf, waive } from "./admission.js";
import { attemptOf, pendingAttempts } from "./attempt.js";

/** @import { ServerResponse } from "node:http" */
/** @import { Admission } from "./admission.js" */

/**
 * Settles when the response ends or its client leaves. Returns false if the client has left already: the handler must
 * not run then, because it would have no slot.
 * @param {object} request The framework's request.
 * @param {ServerResponse} response
 * @param {Admission} admission
 * @returns {boolean}
 */
export function watch(request, response, admission) {
  if (!admission.isOpen) {
    // A quota without a lease needs only the status. A client that has left before it is charged, unless its handler goes on.
    if (admission.isRefundable) delayLastBytes(response, admission, () => isFailure(response.statusCode) && (!isClosed(response) || attemptOf(request) !== undefined));
    return true;
  }
  const hasLeft = isClosed(response);
  if (hasLeft && !pendingAttempts.has(request)) {
    void waive(request);
    admission.leave(undefined);
    return false;
  }
  const isBroken = watchBreak(response);
  const bytesWritten = delayLastBytes(response, admission);
  const leave = async () => {
    // A handler with an idempotency key goes on, and keeps its slot.
    await pendingAttempts.get(request);
    if (isBroken() && bytesWritten() === 0) admission.leave(asFailure(response.statusCode));
    else admission.leave(response.headersSent ? response.statusCode : undefined);
  };
  if (hasLeft) void leave();
  else response.once("close", leave);
  return true;
}

/** @type {(response: ServerResponse) => boolean} With HTTP/2, only the stream shows that. */
const isClosed = (response) => response.destroyed || Boolean(Reflect.get(response, "stream")?.destroyed);

/**
 * Returns a function that tells whether the application has closed the connection, and not the client.
 * @param {ServerResponse} response
 * @returns {() => boolean}
 */
function watchBreak(response) {
  const { destroy, socket } = response;
  let isDestroyed = false;
  response.destroy = (error) => {
    isDestroyed ||= !isClosed(response) && socket?.writable !== false;
    return destroy.call(response, error);
  };
  // After an exception, Express destroys the socket itself. In Node.js, one that the client has closed has an end or an error.
  const isSocketTelling = response.req?.httpVersionMajor === 1 && !process.versions.bun && !process.versions.deno;
  return () => isDestroyed || Boolean(isSocketTelling && socket?.destroyed && !socket.readableEnded && !socket.errored);
}

/**
 * The call that completes the response, and all that follow it, wait until the admission has ended.
 * @param {ServerResponse} response
 * @param {Admission} admission
 * @param {() => boolean} [isRefunded] With it, the first call waits if this is true, and otherwise none does.
 * @returns {() => number} Returns the number of bytes that were passed to `write`.
 */
function delayLastBytes(response, admission, isRefunded) {
  /** @type {Record<string, Function>} */
  const original = { write: response.write, end: response.end };
  /** @type {(() => void)[] | undefined} */
  let waiting;
  let isSettled = false;
  let written = 0;

  /** @type {(call: () => void) => void} */
  function delay(call) {
    if (waiting) return void waiting.push(call);
    // From here on, the head can't change, as after a call that didn't wait.
    if (!response.headersSent) response.writeHead(response.statusCode);
    const calls = (waiting = [call]);
    const release = () => {
      isSettled = true;
      for (const delayed of calls) delayed();
    };
    admission.end(response.statusCode).then(release).catch((error) => response.destroy(error));
  }

  /** @type {Record<string, (...args: any[]) => unknown>} */
  const watched = {
    write(...args) {
      admission.noteProgress();
      written += Buffer.byteLength(args[0], typeof args[1] === "string" ? /** @type {BufferEncoding} */ (args[1]) : undefined);
      const length = lengthOf(response.req?.method, response.statusCode, response.getHeader("content-length"));
      if (!waiting && !isRefunded && written < length) return original.write.apply(response, args);
      delay(() => original.write.apply(response, args));
      return true;
    },
    end(...args) {
      delay(() => original.end.apply(response, args));
      // Frameworks read this to decide whether they still have to respond.
      Object.defineProperty(response, "writableEnded", { configurable: true, get: () => true });
      return response;
    },
  };
  for (const name of Object.keys(watched)) {
    Reflect.set(response, name, (/** @type {unknown[]} */ ...args) => {
      isSettled ||= !waiting && isRefunded?.() === false;
      return (isSettled ? original : watched)[name].apply(response, args);
    });
  }
  return () => written;
}
