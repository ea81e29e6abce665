// What the client uses in runtimes that only have `fetch`. package.json chooses between this file and runtime-node.js.

export { connect } from "./transport/fetch.js";

/** Cloudflare Workers and their relatives cancel the I/O and the timers of a request when it ends, so no other may wait for them. */
export const sharesIo = false;

export const isShortOfFiles = () => false;

/** @type {<F>(run: F) => F} */
export const inThisContext = (run) => run;

// The edge runtime of Next.js has this class as a global.
export const { AsyncLocalStorage } = /** @type {any} */ (globalThis);

/** @type {import("node:async_hooks").AsyncLocalStorage<Request> | undefined} */
export const currentRequest = AsyncLocalStorage && new AsyncLocalStorage();
