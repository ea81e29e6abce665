// What the client uses in runtimes that only have `fetch`. package.json chooses between this file and runtime-node.js.

import { connect as connectWithFetch } from "./transport/fetch.js";

/** @type {(url: string, ca?: string) => import("./transport/exchange.js").Transport} */
export const connect = (url) => connectWithFetch(url);

/** Cloudflare Workers and their relatives cancel the I/O and the timers of a request when it ends, so no other may wait for them. */
export const sharesIo = false;

export const isShortOfFiles = () => false;

/** @type {(listener: () => void) => unknown} */
export const onExit = () => {};

/** @type {(path: string | URL) => string} */
export const readText = () => {
  throw new TypeError("tokenFile needs Node.js, Bun or Deno: in this runtime, let token be a function");
};

/** @type {(pem: string) => boolean} It is never called, because `ca` needs `sharesIo`. */
export const isCertificate = () => false;

/** @type {(name: string) => string | undefined} */
export const variable = (name) => globalThis.process?.env?.[name];

/** @type {<F>(run: F) => F} */
export const inThisContext = (run) => run;

// The edge runtime of Next.js has this class as a global.
export const { AsyncLocalStorage } = /** @type {any} */ (globalThis);

/** @type {import("node:async_hooks").AsyncLocalStorage<Request> | undefined} */
export const currentRequest = AsyncLocalStorage && new AsyncLocalStorage();
