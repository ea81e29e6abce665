// The kinds of calls that can be sent in batches.

/**
 * @typedef {object} BatchRoute
 * @property {string} path
 * @property {(bodies: string[]) => string} bodyOf Wraps the bodies of single calls.
 * @property {number} inFlightMax How many batches may be in flight. Each needs a connection.
 */

/** @type {BatchRoute} */
export const CHECKS = { path: "/v1/limits/batch", bodyOf: (bodies) => `{"headers":true,"requests":[${bodies}]}`, inFlightMax: 32 };

/** @type {(operation: string) => BatchRoute} */
const ofKeys = (operation) => ({
  path: "/v1/idempotency-batch",
  bodyOf: (bodies) => `{"requests":[${bodies.map((body) => `{"${operation}":${body}}`)}]}`,
  inFlightMax: 64,
});

/** Each has a queue of its own, so that new work delays no completion. */
export const BEGINS = ofKeys("begin");
export const COMPLETIONS = ofKeys("complete");
