// A whole response of a node, or one line of a batch.

import { shareClasses } from "./copies.js";

/** @import { Problem } from "./errors.js" */
/** @import { Exchange } from "./transport/exchange.js" */

const decoder = new TextDecoder();

export class NodeResponse {
  #exchange;

  /**
   * @param {Exchange} exchange
   * @param {Problem} [line] The call's line in the response to a batch.
   */
  constructor(exchange, line) {
    this.#exchange = exchange;
    this.url = exchange.node.url;
    this.isFromNode = exchange.isFromNode;
    /** @type {number} */
    this.status = line ? line.status : exchange.status;
    /** @type {Record<string, string>} The headers, with names in lower case. */
    this.fields = line ? (line.headers ?? {}) : exchange.headers;
    /** It is empty unless the body is a JSON object. */
    this.json = line ?? objectOf(decoder.decode(exchange.body));
  }

  /** @returns {Headers} */
  get headers() {
    return new Headers(this.fields);
  }

  /** @returns {boolean} */
  get ok() {
    return this.status >= 200 && this.status < 300;
  }

  /**
   * @param {string} path
   * @returns {Response}
   */
  toResponse(path) {
    const body = /** @type {Uint8Array<ArrayBuffer>} */ (this.#exchange.body);
    const response = new Response(body.length > 0 ? body : null, { status: this.status, headers: this.fields });
    return Object.defineProperty(response, "url", { value: this.url + path });
  }
}

shareClasses({ NodeResponse });

/**
 * @param {string} text
 * @returns {Problem}
 */
export function objectOf(text) {
  try {
    return Object(JSON.parse(text));
  } catch {
    return {};
  }
}
