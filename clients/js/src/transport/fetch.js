// Sends calls with a `fetch`: the caller's own, or that of a runtime without node:http.

/** @import { Transport } from "./exchange.js" */

/**
 * @param {string} url
 * @param {typeof globalThis.fetch} [fetch]
 * @returns {Transport}
 */
export function connect(url, fetch) {
  /** @type {Transport["send"]} */
  const send = ({ method, path, body }, headers, exchange) => {
    const controller = new AbortController();
    const read = async () => {
      const response = await (fetch ?? globalThis.fetch)(url + path, { method, headers, signal: controller.signal, body });
      exchange.onHead(response.status, Object.fromEntries(response.headers));
      // The body of node-fetch is a stream of Node.js, which has no reader.
      const reader = response.body?.getReader?.();
      if (reader === undefined) exchange.onData(new Uint8Array(await response.arrayBuffer()));
      else for (let chunk; (chunk = (await reader.read()).value); ) exchange.onData(chunk);
    };
    read().then(() => exchange.onEnd(), (error) => exchange.onError(error));
    return () => controller.abort();
  };
  return { send, close() {} };
}
