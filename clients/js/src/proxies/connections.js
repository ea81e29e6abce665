// What each framework's request says about where it has come from.

/**
 * @typedef {object} Connection
 * @property {boolean} reportsAddress Whether the framework reports addresses at all.
 * @property {string | undefined} reported The client's address, in the framework's opinion.
 * @property {string | undefined} peer The address at the other end of the socket. A Unix socket has none.
 * @property {boolean} hasLeft Whether the socket was closed or reset, which takes its address away.
 * @property {boolean} trustsEverybody Whether the framework believes the X-Forwarded-For of any sender.
 * @property {(name: string) => string | undefined} header All lines of a header, joined by commas.
 */

/** A request from the internet, through more proxies than anybody counts. Only the first entry differs from the others. */
const SAMPLE = { headers: { "x-forwarded-for": `192.0.2.255${", 11.22.33.44".repeat(32)}` }, socket: { remoteAddress: "11.22.33.44" } };

/**
 * @param {any} request A request of Express or Fastify, a context of Hono, or a Request.
 * @returns {Connection}
 */
export function connectionOf(request) {
  if ((request.socket || "ip" in request) && typeof request.headers?.get !== "function") return new NodeConnection(request);
  // Hono has the bindings of its server in `env`: those of Node.js, Deno or Bun.
  const { req: { raw = request } = {}, env } = request;
  if (env?.incoming) return new NodeConnection(env.incoming);
  return {
    reportsAddress: false,
    reported: undefined,
    get peer() {
      return env?.remoteAddr?.hostname ?? (env?.server ?? env)?.requestIP?.(raw)?.address;
    },
    get hasLeft() {
      return env !== undefined && raw.signal.aborted;
    },
    trustsEverybody: false,
    header: (name) => raw.headers.get(name) ?? undefined,
  };
}

/** @implements {Connection} */
class NodeConnection {
  reportsAddress = true;
  #request;

  /** @param {import("node:http").IncomingMessage & { ip?: string }} request */
  constructor(request) {
    this.#request = request;
    this.peer = request.socket?.remoteAddress;
  }

  get reported() {
    return "ip" in this.#request ? this.#request.ip : this.peer;
  }

  get hasLeft() {
    const { socket } = this.#request;
    return socket?.destroyed || (this.peer === undefined && socket?.localAddress !== undefined);
  }

  /** It asks the framework for the `ip` of a sample, because Fastify doesn't show its setting, and both take a function. */
  get trustsEverybody() {
    const { headers, socket } = SAMPLE;
    return Object.create(this.#request, { headers: { value: headers }, socket: { value: socket }, raw: { value: SAMPLE } }).ip === "192.0.2.255";
  }

  /** @param {string} name */
  header(name) {
    return this.#request.headers?.[name]?.toString();
  }
}
