// The connections to one URL. None of them keeps the process alive: the timeout of a call does that.

import net from "node:net";
import tls from "node:tls";
import { clearInterval, clearTimeout, setInterval, setTimeout } from "#clock";
import { Addresses } from "./addresses.js";

/** @import { Exchange } from "./exchange.js" */

/** @typedef {{ onBytes(bytes: Buffer): void, onClose(error?: Error): void }} User */

/** How long an unused connection is kept. Nodes, balancers and firewalls keep theirs longer. */
const IDLE_MAX_MS = 15_000;
const SWEEP_EVERY_MS = 1_000;
/** An address has this long to take a connection, before the next one is tried beside it (RFC 8305). */
const HEAD_START_MS = 250;

export class Connection {
  /** @type {User | undefined} */
  user;
  /** It is a time of the wall clock, which also runs while a serverless function is suspended. */
  usedAt = 0;
  isClosed = false;

  /**
   * @param {net.Socket} socket
   * @param {string} address
   */
  constructor(socket, address) {
    this.socket = socket;
    this.address = address;
    // Bytes that nobody has asked for must not become the next response.
    socket.on("data", (bytes) => (this.user ? this.user.onBytes(bytes) : this.close()));
    socket.on("error", (error) => this.#end(error));
    for (const event of ["end", "close"]) socket.on(event, () => this.#end());
  }

  close() {
    this.user = undefined;
    this.isClosed = true;
    this.socket.destroy();
  }

  /** @param {Error} [error] */
  #end(error) {
    const { user } = this;
    this.close();
    user?.onClose(error);
  }
}

export class Pool {
  /** @type {Connection[]} */
  #idle = [];
  /** @type {ReturnType<typeof setInterval> | undefined} */
  #sweeper;
  #name;
  #port;
  #isTls;

  /** @param {URL} url */
  constructor({ hostname, port, protocol }) {
    this.#name = hostname.replace(/^\[|\]$/g, "");
    this.#isTls = protocol === "https:";
    this.#port = Number(port || (this.#isTls ? 443 : 80));
    this.addresses = new Addresses(this.#name);
  }

  /** @returns {Connection | undefined} The one that was used last, so that those which a burst has left behind grow old. */
  take() {
    for (let connection; (connection = this.#idle.pop()); connection.close()) {
      if (this.#isUsable(connection)) return connection;
    }
    return undefined;
  }

  /** @param {Connection} connection */
  keep(connection) {
    connection.user = undefined;
    connection.usedAt = Date.now();
    this.#idle.push(connection);
    this.#sweeper ??= setInterval(() => this.#sweep(), SWEEP_EVERY_MS).unref();
  }

  closeIdle() {
    for (const connection of this.#idle.splice(0)) connection.close();
    clearInterval(this.#sweeper);
    this.#sweeper = undefined;
  }

  /**
   * Connects to the first address that takes it. Returns a function that gives up, after which neither callback is called.
   * @param {Exchange} exchange
   * @param {(connection: Connection) => void} onOpen
   * @param {(error: unknown) => void} onError
   * @returns {() => void}
   */
  open(exchange, onOpen, onError) {
    /** @type {Set<Connection>} */
    const opening = new Set();
    /** @type {unknown[]} */
    const errors = [];
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let timer;
    let isOver = false;
    const giveUp = () => {
      isOver = true;
      clearTimeout(timer);
      for (const connection of opening) connection.close();
    };
    /** @param {string[]} addresses */
    const tryNext = (addresses) => {
      clearTimeout(timer);
      const address = addresses.shift();
      if (isOver || (address === undefined && opening.size > 0)) return;
      if (address === undefined) return onError(new AggregateError(errors));
      const connection = new Connection(this.#dial(address), address);
      opening.add(connection);
      connection.user = {
        onBytes() {},
        onClose(error = closedEarly()) {
          errors.push(error);
          opening.delete(connection);
          tryNext(addresses);
        },
      };
      connection.socket.once(this.#isTls ? "secureConnect" : "connect", () => {
        if (connection.isClosed) return;
        // The addresses before this one have failed or are late.
        if (errors.length + opening.size > 1 && !exchange.isProbe) this.addresses.prefer(address);
        opening.delete(connection);
        giveUp();
        connection.socket.setNoDelay(true).unref();
        onOpen(connection);
      });
      if (addresses.length > 0) timer = setTimeout(tryNext, HEAD_START_MS, addresses);
    };
    this.addresses.inOrder(exchange).then(tryNext).catch((error) => isOver || onError(error));
    return giveUp;
  }

  /**
   * @param {string} host
   * @returns {net.Socket}
   */
  #dial(host) {
    const target = { host, port: this.#port };
    return this.#isTls ? tls.connect({ ...target, servername: net.isIP(this.#name) ? undefined : this.#name.replace(/\.$/, "") }) : net.connect(target);
  }

  /** @param {Connection} connection */
  #isUsable({ isClosed, address, usedAt }) {
    return !isClosed && address === this.addresses.known[0] && Math.abs(Date.now() - usedAt) < IDLE_MAX_MS;
  }

  #sweep() {
    while (this.#idle.length > 0 && !this.#isUsable(this.#idle[0])) this.#idle.shift()?.close();
    if (this.#idle.length === 0) this.closeIdle();
  }
}

/** @type {() => Error} */
export const closedEarly = () => Object.assign(new Error("the connection was closed"), { code: "ECONNRESET" });
