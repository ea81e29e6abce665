// The proxy of Next.js returns a Response that only tells Next.js to go on. It never sees the response of the route.

import { rareLog } from "./log.js";

/**
 * Returns a function that warns of such a Response.
 * @param {string} middleware What needs the real response.
 * @returns {(response: Response) => void}
 */
export function proxyWarning(middleware) {
  const warn = rareLog("warn");
  return ({ headers }) => {
    if (headers.has("x-middleware-next") || headers.has("x-middleware-rewrite")) {
      warn(`${middleware} doesn't work in the proxy of Next.js, which never sees the response: put it around the handler of the route`);
    }
  };
}
