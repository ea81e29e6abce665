// The fingerprint of a request: what a retry must repeat.
//
// The option `fingerprint` may leave out parts of the body on purpose. It must not do so by accident, because then a
// different request gets the first one's response.

import { digest, toLatin1, utf8 } from "../bytes.js";
import { rareLog } from "../log.js";
import { split } from "../multipart.js";
import { writeResult } from "../results.js";

/** @import { Incoming } from "./idempotency.js" */

/** The objects whose content `writeResult` covers, beside bytes and those with `toJSON`. */
const WRITTEN_TYPES = ["Object", "Array", "Map", "Set"].map((name) => `[object ${name}]`);

/** @type {(target: string) => string} */
const outcomeFor = (target) => `so the query and the body of ${target.split("?")[0]} count`;

/** @template R The framework's request. */
export class Fingerprinter {
  #scope;
  #choose;
  #log = rareLog("warn");

  /**
   * @param {string} scope
   * @param {(request: R, body: Uint8Array) => unknown} [choose] The option `fingerprint`.
   */
  constructor(scope, choose) {
    this.#scope = scope;
    this.#choose = choose;
  }

  /**
   * @param {R} request
   * @param {Incoming} incoming
   * @param {Uint8Array} body
   * @returns {Promise<string>}
   */
  async of(request, incoming, body) {
    const { method, target, header } = incoming;
    const chosen = await this.#chosen(request, incoming, body);
    let own = bytesOf(chosen);
    const parts = own ? partsOf(chosen) : [];
    if (parts.length > 0 && parts.every(isMissing) && body.length > 0) {
      this.#log(`fingerprint has found none of its fields, ${outcomeFor(target)}: parse its second parameter, body, which is bytes`);
      own = undefined;
    }
    const head = [this.#scope, method, own ? target.split("?")[0] : target].map(utf8);
    return await digest([...head, ...(own ? [own] : split(body, header("content-type") ?? ""))]);
  }

  /**
   * Returns the function's result, or `undefined` if the query and the body are to count.
   * @param {R} request
   * @param {Incoming} incoming
   * @param {Uint8Array} body
   * @returns {Promise<unknown>}
   */
  async #chosen(request, { target, watchUnparsed }, body) {
    const choose = this.#choose;
    if (choose === undefined) return undefined;
    const outcome = outcomeFor(target);
    let hasReadUnparsed = false;
    const onRead = () => void (hasReadUnparsed = body.length > 0);
    const unwatch = body.length > 0 ? watchUnparsed(onRead) : undefined;
    try {
      const result = await choose(request, watchedBytes(body, onRead));
      if (!hasReadUnparsed) return result;
      this.#log(`fingerprint has read a body that isn't parsed yet, ${outcome}: parse its second parameter, body, which is bytes, or put the middleware behind the parser`);
    } catch (error) {
      // A body that can't be parsed should get the handler's own error.
      this.#log(`fingerprint has thrown ${Object(error).name}, ${outcome}`);
    } finally {
      unwatch?.();
    }
    return undefined;
  }
}

/**
 * Returns a view of the bytes that calls `onRead` when it is taken for a parsed body, as in `body.amount ?? null`.
 * @param {Uint8Array} bytes
 * @param {() => void} onRead
 * @returns {Uint8Array}
 */
function watchedBytes(bytes, onRead) {
  /** @type {(prototype: object, name: string | symbol) => void} Parsers and `await` look for properties of their own. */
  const watch = (prototype, name) => {
    if (typeof name === "string" && !(name in prototype) && name !== "then" && toLatin1(bytes).includes(name)) onRead();
  };
  return Object.setPrototypeOf(bytes.subarray(), new Proxy(Object.getPrototypeOf(bytes), {
    getPrototypeOf: (prototype) => prototype,
    get: (prototype, name, view) => (watch(prototype, name), Reflect.get(prototype, name, view)),
    has: (prototype, name) => (watch(prototype, name), name in prototype),
    ownKeys: (prototype) => (onRead(), Reflect.ownKeys(prototype)),
  }));
}

/**
 * Calls `onRead` when one of these properties is read before it is assigned. A result like `{ ...request.body }` doesn't
 * show that.
 * @param {object} request
 * @param {string[]} names
 * @param {() => void} onRead
 * @returns {() => void} It puts the properties back.
 */
export function watchReads(request, names, onRead) {
  const watches = names.map((name) => {
    const [own, value] = [Object.getOwnPropertyDescriptor(request, name), Reflect.get(request, name)];
    let isWatched = true;
    const unwatch = () => {
      if (isWatched && own) Object.defineProperty(request, name, own);
      else if (isWatched) Reflect.deleteProperty(request, name);
      isWatched = false;
    };
    Object.defineProperty(request, name, {
      configurable: true,
      get: () => (onRead(), value),
      set(assigned) {
        unwatch();
        Reflect.set(request, name, assigned);
      },
    });
    return unwatch;
  });
  return () => watches.forEach((unwatch) => unwatch());
}

/**
 * What the option `fingerprint` returned, as bytes. The JSON of a FormData, a promise or a Hash would be the same for
 * all requests.
 * @param {unknown} value
 * @returns {Uint8Array | undefined}
 */
function bytesOf(value) {
  if (value === undefined || value === null || value === false) return undefined;
  if (value instanceof Uint8Array) return value;
  const isData = typeof value === "object" ? Array.isArray(value) || isPlain(value) : ["string", "number", "bigint"].includes(typeof value);
  if (!isData) throw new TypeError("fingerprint must return a string, bytes, a number, a list or a plain object, or else undefined, null or false");
  const { body = "" } = writeResult(value);
  return utf8(body);
}

/**
 * Returns the single values in a result, and throws for an object whose content JSON leaves out.
 * @param {any} value It has no cycle.
 * @returns {unknown[]}
 */
function partsOf(value) {
  if (typeof value !== "object" || value === null || value instanceof Uint8Array || typeof value.toJSON === "function") return [value];
  const type = Object.prototype.toString.call(value);
  if (!WRITTEN_TYPES.includes(type)) throw new TypeError(`fingerprint must return data for JSON, and the JSON of an ${type.slice(1, -1)} lacks its content`);
  return (Symbol.iterator in value ? [...value] : Object.values(value)).flatMap(partsOf);
}

/** @type {(part: unknown) => boolean} Whether it is what a function gets from a field that it doesn't find. */
const isMissing = (part) => part === undefined || Number.isNaN(part instanceof Date ? part.getTime() : part);

/**
 * Returns whether an object has no class. Parsers of forms and queries make objects without a constructor, and each realm
 * has an `Object` of its own.
 * @param {object} value
 * @returns {boolean}
 */
function isPlain(value) {
  const prototype = Object.getPrototypeOf(value)?.constructor?.prototype;
  return !prototype || Object.getPrototypeOf(prototype) === null;
}
