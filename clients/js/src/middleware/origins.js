// Maps the objects that stand for one request to the original: Hono's context, and the copies that middleware such as
// `bodyLimit` makes of a Request.

import { currentRequest } from "#runtime";
import { shared } from "../copies.js";

/** @type {WeakMap<object, object>} */
const origins = shared("origins", new WeakMap());

/** @type {Set<string>} The headers from which any layer takes its key. */
export const keyHeaders = shared("keyHeaders", new Set(["idempotency-key"]));

/** @type {(request: object) => object} The object under which the middleware keeps what it knows of a request. */
export const originOf = (request) => origins.get(request) ?? request;

/**
 * Notes whether a Request is a copy of the one that is being handled. A request that the handler makes itself is none.
 * @param {Request} request
 * @returns {Request}
 */
export function recognize(request) {
  const current = currentRequest?.getStore();
  if (current === undefined || current === request || origins.has(request)) return request;
  /** @type {(each: Request) => string} */
  const identity = ({ method, url, headers }) => JSON.stringify([method, url, ...[...keyHeaders].map((name) => headers.get(name))]);
  if (identity(current) === identity(request)) origins.set(request, originOf(current));
  return request;
}

/**
 * @template {{ req: { raw: Request } }} C
 * @param {C} context
 * @returns {C}
 */
export function recognizeContext(context) {
  if (!origins.has(context)) origins.set(context, originOf(recognize(context.req.raw)));
  if (!origins.has(context.req.raw)) origins.set(context.req.raw, originOf(context));
  return context;
}

/**
 * Runs a handler, within which the copies of its request are recognized.
 * @template T
 * @param {Request} request
 * @param {() => T} handle
 * @returns {T}
 */
export function handling(request, handle) {
  return currentRequest ? currentRequest.run(request, handle) : handle();
}
