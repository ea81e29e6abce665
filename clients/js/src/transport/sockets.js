// Sends calls with node:net, which takes less CPU time than node:http or undici, and works alike in Node.js, Bun and Deno.

import { Buffer } from "node:buffer";
import { performance } from "#clock";
import { connect as connectWithFetch } from "./fetch.js";
import { ResponseReader } from "./http1.js";
import { closedEarly, Pool } from "./pool.js";

/** @import { Exchange, Outgoing, Wire } from "./exchange.js" */
/** @import { Connection } from "./pool.js" */

const REDIRECTS = [301, 302, 303, 307, 308];
/** For this long after a redirect, calls go through `fetch`, which follows it. */
const REDIRECTS_FOR_MS = 60_000;

/**
 * @param {string} url
 * @returns {Wire}
 */
export function connect(url) {
  const base = new URL(url);
  const [pool, following, prefix, host] = [new Pool(base), connectWithFetch(url), base.pathname.replace(/\/$/, ""), base.host];
  let redirectsUntil = 0;

  /** @type {(method: string, request: Outgoing, headers: Record<string, string>) => string} */
  const textOf = (method, { path, body = "", trace = "" }, headers) => {
    if (!/^[A-Z]+$/.test(method)) throw new TypeError(`there is no method ${JSON.stringify(method)}`);
    // Unusual paths are encoded as `fetch` does it.
    const target = /^[\w/]+$/.test(path) ? prefix + path : new URL(url + path).href.slice(base.origin.length).split("#")[0];
    let head = `${method} ${target} HTTP/1.1\r\nhost: ${host}\r\n${trace}`;
    for (const name in headers) head += `${name}: ${headers[name]}\r\n`;
    return body === "" && method === "GET" ? `${head}\r\n` : `${head}content-length: ${Buffer.byteLength(body)}\r\n\r\n${body}`;
  };

  return {
    send(request, headers, exchange) {
      if (redirectsUntil > 0 && performance.now() < redirectsUntil) return following.send(request, headers, exchange);
      const method = request.method.toUpperCase();
      const talk = new Talk(pool, exchange, method, textOf(method, request, headers), (isOfNode) => {
        if (!isOfNode) redirectsUntil = performance.now() + REDIRECTS_FOR_MS;
        return following.send(request, headers, exchange);
      });
      return () => talk.abort();
    },
    close: () => pool.closeIdle(),
  };
}

/** One exchange on one connection. */
class Talk {
  /** @type {Connection | undefined} It is missing before and after the talk. */
  #connection;
  /** @type {(() => void) | undefined} Ends what goes on without that connection. */
  #cancel;
  #isKept;
  #pool;
  #exchange;
  #reader;
  #follow;

  /**
   * @param {Pool} pool
   * @param {Exchange} exchange
   * @param {string} method
   * @param {string} text
   * @param {(isOfNode: boolean) => () => void} follow Sends the request again in a way that follows a redirect.
   */
  constructor(pool, exchange, method, text, follow) {
    this.#pool = pool;
    this.#exchange = exchange;
    this.#follow = follow;
    this.#reader = new ResponseReader(method, this);
    const kept = exchange.isProbe ? undefined : pool.take();
    this.#isKept = kept !== undefined;
    if (kept) this.#write(kept, text);
    else this.#cancel = pool.open(exchange, (connection) => this.#write(connection, text), (error) => exchange.onError(error));
  }

  abort() {
    this.#cancel?.();
    this.#drop(true);
  }

  /** @param {Buffer} bytes */
  onBytes(bytes) {
    try {
      if (!this.#reader.feed(bytes)) return;
    } catch (error) {
      return this.onClose(/** @type {Error} */ (error));
    }
    this.#finish();
  }

  /** @param {Error} [error] */
  onClose(error) {
    if (this.#connection === undefined) return;
    if (error === undefined && this.#reader.endsWithConnection) return this.#finish();
    this.#drop(!this.#isKept);
    this.#exchange.onError(error ?? closedEarly());
  }

  /**
   * @param {number} status
   * @param {Record<string, string>} headers
   */
  onHead(status, headers) {
    // Some proxies send 408 when they close an unused connection.
    if (status === 408 && this.#isKept) throw closedEarly();
    if (headers.location === undefined || !REDIRECTS.includes(status)) return this.#exchange.onHead(status, headers);
    this.#drop(false);
    this.#cancel = this.#follow("onceward-node" in headers);
  }

  /** @param {Uint8Array} chunk */
  onData(chunk) {
    if (this.#connection) this.#exchange.onData(chunk);
  }

  /**
   * @param {Connection} connection
   * @param {string} text
   */
  #write(connection, text) {
    this.#connection = connection;
    connection.user = this;
    connection.socket.write(text);
  }

  #finish() {
    const [connection, { isProbe, isHeard, status }] = [this.#connection, this.#exchange];
    if (connection === undefined) return;
    this.#connection = undefined;
    if (isProbe && isHeard) this.#pool.addresses.prefer(connection.address);
    if (!isProbe && status >= 500) this.#pool.addresses.tryAnother(connection.address);
    if (this.#reader.isReusable && (isHeard || !isProbe)) this.#pool.keep(connection);
    else connection.close();
    this.#exchange.onEnd();
  }

  /** @param {boolean} leavesAddress */
  #drop(leavesAddress) {
    const connection = this.#connection;
    this.#connection = undefined;
    connection?.close();
    if (connection === undefined || this.#exchange.isProbe) return;
    // The other connections have probably met the same fate.
    this.#pool.closeIdle();
    if (leavesAddress) this.#pool.addresses.leave(connection.address);
  }
}
