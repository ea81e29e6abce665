// Reads one response of HTTP/1.1 (RFC 9112), without any I/O.

import { Buffer } from "node:buffer";

/** @typedef {{ onHead(status: number, headers: Record<string, string>): void, onData(chunk: Uint8Array): void }} Receiver */

const HEAD_BYTES_MAX = 64 << 10;
const FIELDS = /(?:\r\n[-!#$%&'*+.^`|~\w]+:[^\0\n-\r]*)*/.source;
const SIZE = /[\dA-Fa-f]{1,12}(?:;[^\n\r]*)?[ \t]*/.source;
const HEAD = new RegExp(`^${/HTTP\/1\.[01] (?!101)[1-9]\d\d(?: [^\0\n-\r]*)?/.source}${FIELDS}$`);
const CHUNK = new RegExp(`^${SIZE}$`);
const LAST_CHUNK = new RegExp(`^${SIZE}${FIELDS}$`);
const NOTHING = Buffer.alloc(0);
const CHUNKED = -1;

/** @type {{ written: string, name: string }[]} The last response's header names. A string that was a key before is far quicker as one. */
const lastNames = [];

export class ResponseReader {
  /** Whether the connection can carry another request after the response. */
  isReusable = false;
  /** @type {Buffer} */
  #unread = NOTHING;
  /** @type {number | undefined} Once the head is read: the bytes that the body lacks, or `CHUNKED`. */
  #left;
  #method;
  #receiver;

  /**
   * @param {string} method
   * @param {Receiver} receiver
   */
  constructor(method, receiver) {
    this.#method = method;
    this.#receiver = receiver;
  }

  /** Whether the end of the connection is the end of the response. */
  get endsWithConnection() {
    return this.#left === Infinity;
  }

  /**
   * Returns whether the response is whole. It throws if the bytes are no response.
   * @param {Buffer} bytes
   * @returns {boolean}
   */
  feed(bytes) {
    this.#unread = this.#unread.length === 0 ? bytes : Buffer.concat([this.#unread, bytes]);
    this.#left ??= this.#readHead();
    const isWhole = this.#left === CHUNKED ? this.#readChunks() : this.#left !== undefined && this.#readBody(this.#left);
    if (isWhole && this.#unread.length > 0) this.isReusable = false;
    return isWhole;
  }

  /** @returns {number | undefined} The length of the body. */
  #readHead() {
    for (let head; (head = this.#textBefore("\r\n\r\n", HEAD)); ) {
      this.#unread = this.#unread.subarray(head.length + 4);
      const [status, headers] = [Number(head.slice(9, 12)), headersOf(head)];
      const stated = lengthOf(headers);
      if (status < 200) continue;
      const length = status === 204 || status === 304 || this.#method === "HEAD" ? 0 : stated;
      this.isReusable = head[7] === "1" && length !== Infinity && !/close/i.test(headers.connection ?? "");
      this.#receiver.onHead(status, headers);
      return length;
    }
    if (!"HTTP/1.".startsWith(this.#unread.toString("latin1", 0, 7))) throw garbled();
    return undefined;
  }

  /**
   * @param {number} left
   * @returns {boolean}
   */
  #readBody(left) {
    const piece = left >= this.#unread.length ? this.#unread : this.#unread.subarray(0, left);
    this.#unread = piece === this.#unread ? NOTHING : this.#unread.subarray(left);
    if (piece.length > 0) this.#receiver.onData(piece);
    return (this.#left = left - piece.length) === 0;
  }

  /** @returns {boolean} */
  #readChunks() {
    for (let line; (line = this.#textBefore("\r\n", CHUNK)); ) {
      const [unread, start] = [this.#unread, line.length + 2];
      const end = start + Number.parseInt(line, 16);
      if (end === start) {
        const last = this.#textBefore("\r\n\r\n", LAST_CHUNK);
        if (last) this.#unread = unread.subarray(last.length + 4);
        return Boolean(last);
      }
      if (unread.length < end + 2) break;
      if (unread[end] !== 13 || unread[end + 1] !== 10) throw garbled();
      this.#unread = unread.subarray(end + 2);
      this.#receiver.onData(unread.subarray(start, end));
    }
    return false;
  }

  /**
   * @param {string} delimiter
   * @param {RegExp} pattern
   * @returns {string | undefined} It is missing until the delimiter has arrived.
   */
  #textBefore(delimiter, pattern) {
    const end = this.#unread.indexOf(delimiter);
    if ((end < 0 ? this.#unread.length : end) > HEAD_BYTES_MAX) throw garbled();
    if (end < 0) return undefined;
    const text = this.#unread.toString("latin1", 0, end);
    if (!pattern.test(text)) throw garbled();
    return text;
  }
}

const garbled = () => new Error("its response is no valid HTTP/1.1");

/**
 * @param {string} head
 * @returns {Record<string, string>}
 */
function headersOf(head) {
  /** @type {Record<string, string>} */
  const headers = {};
  for (let at = head.indexOf("\n") + 1, index = 0; at > 0; index++) {
    const colon = head.indexOf(":", at);
    const written = head.slice(at, colon);
    if (lastNames[index]?.written !== written) lastNames[index] = { written, name: written.toLowerCase() };
    const { name } = lastNames[index];
    at = head.indexOf("\n", colon) + 1;
    let start = colon + 1;
    let end = at > 0 ? at - 2 : head.length;
    while (head[start] === " " || head[start] === "\t") start++;
    while (head[end - 1] === " " || head[end - 1] === "\t") end--;
    const value = head.slice(start, end);
    headers[name] = Object.hasOwn(headers, name) ? `${headers[name]}, ${value}` : value;
  }
  return headers;
}

/**
 * Any doubt is an error, because the rest of a body would pass for the next response.
 * @param {Record<string, string | undefined>} headers
 * @returns {number}
 */
function lengthOf({ "transfer-encoding": coding, "content-length": length }) {
  if (length === undefined && coding === undefined) return Infinity;
  if (length === undefined && coding?.toLowerCase() === "chunked") return CHUNKED;
  if (coding !== undefined || !/^(\d{1,15})(?: *, *\1)*$/.test(length ?? "")) throw garbled();
  return Number.parseInt(length ?? "", 10);
}
