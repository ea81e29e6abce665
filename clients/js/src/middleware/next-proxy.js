// The proxy of Next.js returns a Response that only tells Next.js to go on. It never sees the response of the route.

/**
 * Throws for such a Response, so that the route doesn't run unprotected.
 * @param {Response} response
 * @param {string} middleware What needs the real response.
 * @param {() => void} undo It is called first, and gives back what the middleware has taken.
 */
export function refuseProxy({ headers }, middleware, undo) {
  if (!headers.has("x-middleware-next") && !headers.has("x-middleware-rewrite")) return;
  undo();
  throw new Error(`onceward: ${middleware} doesn't work in the proxy of Next.js, which never sees the response: put it around the handler of the route`);
}
