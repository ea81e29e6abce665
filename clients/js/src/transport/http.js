// Sends requests with node:http, on Node.js, Bun and Deno.
//
// `fetch` can't do this job: it has no way to leave one address of a name, or to use the last addresses if a lookup fails.

import { Buffer } from "node:buffer";
import http from "node:http";
import https from "node:https";
import { isIP } from "node:net";
import tls from "node:tls";
import { performance, setTimeout } from "#clock";
import { Addresses } from "./addresses.js";
import { connect as connectWithFetch } from "./fetch.js";

/** @import { LookupFunction, Socket } from "node:net" */
/** @import { Exchange, Outgoing, Transport } from "./exchange.js" */

/** How long an idle connection is kept. Nodes, balancers and firewalls keep theirs longer. */
const IDLE_MAX_MS = 15_000;
/** How long an address has to accept a connection before the next one is tried. */
const CONNECT_MAX_MS = 250;
const REDIRECTS = [301, 302, 303, 307, 308];
/** For this long after a proxy's redirect, requests go through `fetch`, which follows it. */
const REDIRECTS_FOR_MS = 60_000;

/** @type {WeakMap<Socket, string>} The address of each connection. A socket forgets its `remoteAddress` when it is reset. */
const peers = new WeakMap();

/** @type {(url: string, ca?: string) => Transport} */
export const connect = (url, ca) => new HttpTransport(url, ca);

/** @implements {Transport} */
class HttpTransport {
  #url;
  #ca;
  #base;
  #name;
  /** The parts of the URL, which are slow to read from it. */
  #target;
  #module;
  #agent;
  #probeAgent;
  #addresses;
  #fetch;
  #redirectsUntil = 0;
  /** The time and the preferred address of the last request. The wall clock also runs while a serverless function is suspended. */
  #last = { at: 0, address: "" };

  /**
   * @param {string} url
   * @param {string} [ca]
   */
  constructor(url, ca) {
    this.#url = url;
    this.#ca = ca;
    this.#base = new URL(url);
    this.#name = this.#base.hostname.replace(/^\[|\]$/g, "");
    const { host, pathname, port, protocol } = this.#base;
    this.#module = protocol === "https:" ? https : http;
    const servername = isIP(this.#name) ? undefined : this.#name.replace(/\.$/, "");
    this.#target = { host, protocol, servername, port: Number(port || (protocol === "https:" ? 443 : 80)), hasPath: pathname !== "/" };
    this.#agent = this.#newAgent({ keepAlive: true, timeout: IDLE_MAX_MS });
    this.#probeAgent = this.#newAgent({ keepAlive: false });
    this.#addresses = new Addresses(this.#name);
    this.#fetch = connectWithFetch(url);
  }

  /** @type {Transport["send"]} */
  send(outgoing, headers, exchange) {
    if (performance.now() < this.#redirectsUntil) return this.#fetch.send(outgoing, headers, exchange);
    const [last, now] = [this.#last, { at: Date.now(), address: this.#addresses.known[0] }];
    if (Math.abs(now.at - last.at) > IDLE_MAX_MS || (last.address && last.address !== now.address)) this.close();
    this.#last = now;
    return this.#send(outgoing, headers, exchange);
  }

  close() {
    for (const socket of Object.values(this.#agent.freeSockets).flat()) socket?.destroy();
  }

  /** @param {http.AgentOptions} options */
  #newAgent(options) {
    // Deno would take a proxy from the environment.
    const agent = new this.#module.Agent({ ...options, proxyEnv: { NO_PROXY: "*" } });
    // Deno's own function would need --allow-sys.
    if (this.#module === https) agent.createConnection = (target) => tls.connect({ .../** @type {tls.ConnectionOptions} */ (target), ca: this.#ca });
    return agent;
  }

  /**
   * @param {Outgoing} outgoing
   * @param {Record<string, string>} headers
   * @param {Exchange} exchange
   * @param {string} [onlyAddress] With it, a new connection tries no other address.
   * @returns {() => void} It aborts the request.
   */
  #send(outgoing, headers, exchange, onlyAddress) {
    const request = this.#request(outgoing, headers, exchange, onlyAddress);
    const address = () => (request.socket && peers.get(request.socket)) ?? this.#addresses.known[0];
    /** @type {(() => void) | undefined} Once it is set, this request no longer reports to the exchange. */
    let abortSuccessor;
    /** @type {(successor: () => () => void) => void} */
    const replace = (successor) => {
      abortSuccessor = successor();
      request.destroy();
    };
    /** @type {(leavesAddress: boolean) => void} */
    const drop = (leavesAddress) => {
      replace(() => () => {});
      if (exchange.isProbe) return;
      // The idle connections have probably met the same fate.
      this.close();
      if (leavesAddress) this.#addresses.leave(address());
    };
    /** @type {(error: any) => void} */
    const fail = (error) => {
      if (abortSuccessor) return;
      // If the other addresses refuse, one that was only late gets more time. A blocked event loop makes any address late.
      const late = error.errors?.slice(0, -1).find((/** @type {any} */ each) => each.code === "ETIMEDOUT")?.address;
      if (late) return replace(() => this.#send(outgoing, headers, exchange, late));
      drop(!request.reusedSocket);
      exchange.onError(error);
    };
    request.on("error", fail).on("response", (response) => {
      const [status, fields] = [Number(response.statusCode), /** @type {Record<string, string>} */ (response.headers)];
      response.on("error", fail);
      // Some proxies send 408 when they close an idle connection.
      if (status === 408 && request.reusedSocket) return fail(Object.assign(new Error("the connection was closed"), { code: "ECONNRESET" }));
      if (REDIRECTS.includes(status) && fields.location !== undefined) {
        // `fetch` would trust the system's CAs.
        if (this.#ca) return fail(new Error("a client with ca follows no redirect: name the URL that it leads to"));
        if (!("onceward-node" in fields)) this.#redirectsUntil = performance.now() + REDIRECTS_FOR_MS;
        return replace(() => this.#fetch.send(outgoing, headers, exchange));
      }
      exchange.onHead(status, fields);
      response.on("data", (chunk) => exchange.onData(chunk)).on("end", () => {
        if (abortSuccessor) return;
        const used = address();
        if (exchange.isProbe && exchange.isSignOfLife) this.#addresses.prefer(used);
        if (!exchange.isProbe && status >= 500) this.#addresses.tryAnother(used);
        if (used !== this.#addresses.known[0]) request.socket?.destroy();
        exchange.onEnd();
      });
    });
    request.end(outgoing.body);
    return () => (abortSuccessor ? abortSuccessor() : drop(true));
  }

  /**
   * @param {Outgoing} outgoing
   * @param {Record<string, string>} headers
   * @param {Exchange} exchange
   * @param {string} [onlyAddress]
   * @returns {http.ClientRequest}
   */
  #request({ method, path, body, trace }, headers, exchange, onlyAddress) {
    const { host, protocol, servername, port, hasPath } = this.#target;
    // Node.js writes a list of names and values as it is, but copies an object field by field.
    const fields = ["host", host];
    for (const name in trace?.headers) if (!(name in headers)) fields.push(name, trace.headers[name]);
    for (const name in headers) fields.push(name, headers[name]);
    if (body !== undefined || !["GET", "HEAD", "DELETE", "OPTIONS"].includes(method.toUpperCase())) fields.push("content-length", String(Buffer.byteLength(body ?? "")));
    /** @type {LookupFunction} */
    const lookup = (_name, _options, done) => {
      const found = onlyAddress ? Promise.resolve([onlyAddress]) : this.#addresses.inOrder(exchange);
      found.then((all) => done(null, all.map((address) => ({ address, family: isIP(address) }))), (error) => done(error, []));
    };
    /** @type {https.RequestOptions & { autoSelectFamily: true, autoSelectFamilyAttemptTimeout: number }} */
    const options = {
      protocol,
      host: this.#name,
      port,
      servername,
      method,
      // Unusual paths are encoded as `fetch` does it.
      path: !hasPath && /^[\w/]+$/.test(path) ? path : new URL(this.#url + path).href.slice(this.#base.origin.length).split("#")[0],
      headers: fields,
      agent: exchange.isProbe ? this.#probeAgent : this.#agent,
      lookup,
      autoSelectFamily: true,
      autoSelectFamilyAttemptTimeout: CONNECT_MAX_MS,
    };
    // Libraries like global-agent replace http.request, to send all requests through the application's proxy.
    const request = new http.ClientRequest(options);
    return request.reusedSocket ? request : request.on("socket", (socket) => this.#watchConnect(socket, exchange.isProbe));
  }

  /**
   * Notes which address accepts a new connection. Later requests prefer it if those before it have failed.
   * @param {Socket} socket
   * @param {boolean} isProbe
   */
  #watchConnect(socket, isProbe) {
    if (isProbe) socket.unref();
    if (!socket.connecting) return;
    let tries = 0;
    socket.on("connectionAttempt", (address) => (tries++, peers.set(socket, address)));
    socket.once("connectionAttemptTimeout", (address) => {
      // An address that was only late has been given up. If no other accepts the connection, it gets more time.
      const errors = [{ code: "ETIMEDOUT", address }, {}];
      const giveUp = () => socket.connecting && socket.destroy(Object.assign(new Error("no address accepts a connection"), { errors }));
      setTimeout(() => setTimeout(giveUp, 1).unref(), CONNECT_MAX_MS * (this.#addresses.known.length - tries + 1)).unref();
    });
    socket.once("connect", () => tries > 1 && !isProbe && this.#addresses.prefer(String(peers.get(socket))));
  }
}
