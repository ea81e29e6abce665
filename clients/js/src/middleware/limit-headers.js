// Merges the `RateLimit` headers of several layers, so that the client sees the limit that it will hit first.

/** @typedef {Record<string, string | undefined>} LimitHeaders A header that is `undefined` must be removed. */

/** These three together describe a single limit, so they come from the same layer. */
const OF_ONE_LIMIT = ["ratelimit-limit", "ratelimit-remaining", "ratelimit-reset"];
/** These have an item for each policy. */
const LISTS = ["ratelimit", "ratelimit-policy"];
const NAMES = [...OF_ONE_LIMIT, ...LISTS];

/** @type {(name: string) => boolean} */
export const isLimitHeader = (name) => NAMES.includes(name);

/** @type {(get: (name: string) => unknown) => LimitHeaders} */
export const limitHeadersOf = (get) => Object.fromEntries(NAMES.map((name) => [name, get(name)?.toString()]));

/**
 * @param {LimitHeaders} outer
 * @param {LimitHeaders} inner
 * @param {boolean} isRefusal Whether the inner layer refuses the request.
 * @returns {LimitHeaders}
 */
export function mergeLimitHeaders(outer, inner, isRefusal) {
  const nearest = !isRefusal && Number(outer["ratelimit-remaining"]) < Number(inner["ratelimit-remaining"]) ? outer : inner;
  return limitHeadersOf((name) => (LISTS.includes(name) ? [outer[name], inner[name]].filter(Boolean).join(", ") || undefined : nearest[name]));
}

/**
 * Adds the headers of a layer to those that outer layers have set.
 * @param {{ getHeader(name: string): unknown, removeHeader(name: string): unknown }} response
 * @param {LimitHeaders} own
 * @param {(name: string, value: string) => unknown} set
 * @param {boolean} [isRefusal]
 */
export function setLimitHeaders(response, own, set, isRefusal = false) {
  if (own["ratelimit-remaining"] === undefined) return;
  const isFirst = response.getHeader("ratelimit-remaining") === undefined;
  const headers = isFirst ? own : mergeLimitHeaders(limitHeadersOf((name) => response.getHeader(name)), own, isRefusal);
  for (const name in headers) {
    const value = headers[name];
    if (value === undefined) response.removeHeader(name);
    else set(name, value);
  }
}
