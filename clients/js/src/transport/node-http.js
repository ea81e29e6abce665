// Sends calls with node:http, which takes a fraction of the CPU time of `fetch`. Idle connections don't keep the
// process alive.

import http from "node:http";
import https from "node:https";
import { urlToHttpOptions } from "node:url";

/** @import { Send } from "./exchange.js" */

/** How many idle connections to one node are kept. */
const IDLE_MAX = 64;

/**
 * @param {string} url
 * @returns {Send}
 */
export function connect(url) {
  const base = new URL(url);
  const { hostname: host, port } = urlToHttpOptions(base);
  const protocol = base.protocol === "https:" ? https : http;
  const agent = new protocol.Agent({ keepAlive: true, maxFreeSockets: IDLE_MAX });
  const prefix = base.pathname.replace(/\/$/, "");
  const isName = !/^[\d.]+$|:/.test(host ?? "");

  /** @type {(path: string) => string} node:http encodes nothing, so unusual paths are encoded as `fetch` does it. */
  const targetOf = (path) => (/^[\w/]+$/.test(path) ? prefix + path : new URL(url + path).href.slice(base.origin.length).split("#")[0]);

  // If one kept connection is dead, the others probably are, too.
  const dropIdle = () => Object.values(agent.freeSockets).flat().forEach((socket) => socket?.destroy());

  return ({ method, path, body }, headers, exchange) => {
    headers.host = base.host;
    if (body !== undefined) headers["content-length"] = String(Buffer.byteLength(body));
    const request = protocol.request({ agent, host, port, method, path: targetOf(path), headers });
    request.on("response", (response) => {
      exchange.onHead(response.statusCode ?? 0, /** @type {Record<string, string>} */ (response.headers));
      response.on("data", (chunk) => exchange.onData(chunk));
      response.on("end", () => exchange.onEnd());
      response.on("error", (error) => exchange.onError(error));
    });
    request.on("error", (error) => {
      if (request.reusedSocket) dropIdle();
      exchange.onError(error);
    });
    if (isName && !request.reusedSocket) {
      // A lookup waits for the thread pool, which the application may have filled, for example with password hashes.
      request.on("socket", (socket) => {
        exchange.isResolving = socket.connecting;
        socket.once("lookup", () => (exchange.isResolving = false));
      });
    }
    request.end(body);
    return () => request.destroy();
  };
}
