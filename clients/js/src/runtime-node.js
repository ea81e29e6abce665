// What the client uses on Node.js, Bun and Deno. package.json chooses between this file and runtime.js.

import { AsyncLocalStorage } from "node:async_hooks";
import { closeSync, openSync } from "node:fs";
import { devNull } from "node:os";

export { connect } from "./transport/node-http.js";

/** A process with fewer free file descriptors may have had none a moment ago. */
const SPARE_FILES = 16;

/** Whether one request may wait for the I/O of another. A bundle for Node.js may also be deployed to Cloudflare Workers. */
export const sharesIo = globalThis.navigator?.userAgent !== "Cloudflare-Workers";

/** @type {AsyncLocalStorage<Request> | undefined} */
export const currentRequest = new AsyncLocalStorage();

/** @returns {boolean} */
export function isShortOfFiles() {
  const opened = [];
  try {
    while (opened.length < SPARE_FILES) opened.push(openSync(devNull, "r"));
    return false;
  } catch (error) {
    return ["EMFILE", "ENFILE"].includes(/** @type {any} */ (error).code);
  } finally {
    for (const file of opened) closeSync(file);
  }
}
