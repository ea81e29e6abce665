// What the client uses on Node.js, Bun and Deno. package.json chooses between this file and runtime.js.

import { AsyncLocalStorage } from "node:async_hooks";
import { X509Certificate } from "node:crypto";
import { closeSync, openSync, readFileSync } from "node:fs";
import { devNull } from "node:os";
import { shared } from "./copies.js";
import { connect as connectWithFetch } from "./transport/fetch.js";
import { connect as connectWithHttp } from "./transport/http.js";

/** A process with fewer free file descriptors may have had none a moment ago. */
const SPARE_FILES = 16;

/** Whether one request may wait for the I/O of another. A bundle for Node.js may also be deployed to Cloudflare Workers. */
export const sharesIo = globalThis.navigator?.userAgent !== "Cloudflare-Workers";

/** @type {(url: string, ca?: string) => import("./transport/exchange.js").Transport} */
export const connect = (url, ca) => (sharesIo ? connectWithHttp(url, ca) : connectWithFetch(url));

/** @type {AsyncLocalStorage<Request> | undefined} */
export const currentRequest = shared("currentRequest", new AsyncLocalStorage());

export { AsyncLocalStorage };

/** @type {<A, R>(run: (argument: A) => R) => (argument: A) => R} Binds a function to the current asynchronous context. */
export const inThisContext = (run) => AsyncLocalStorage.bind(run);

/** @type {(listener: () => void) => unknown} */
export const onExit = (listener) => sharesIo && process.once("exit", listener);

/** @type {(path: string | URL) => string} */
export const readText = (path) => readFileSync(path, "utf8");

/** @type {(pem: string) => boolean} node:tls would skip what it can't read. */
export function isCertificate(pem) {
  try {
    return Boolean(new X509Certificate(pem));
  } catch {
    return false;
  }
}

/** @type {(name: string) => string | undefined} Deno would ask or throw for a variable that `--allow-env` doesn't cover. */
export function variable(name) {
  const state = /** @type {any} */ (globalThis).Deno?.permissions.querySync({ name: "env", variable: name }).state ?? "granted";
  return state === "granted" ? process.env[name] : undefined;
}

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
