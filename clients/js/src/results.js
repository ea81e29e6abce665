// The results of `once`, as they are stored and read back.
//
// A result that is plain JSON is stored as such. In any other, each value of a type that JSON lacks becomes an object
// `{"$type": name, "value": …}`, and the response has the media type `TYPED`.

import { fromBase64, toBase64 } from "./bytes.js";

/** @import { Serializer } from "../index.js" */
/** @import { Stored } from "./attempts.js" */

const TYPED = "application/vnd.onceward.javascript+json";
/** JSON has no `undefined`, so this media type says that the stored null stands for it. */
const UNDEFINED = "application/vnd.onceward.undefined+json";

/**
 * By name: how to recognize a value, how to write it, and how to read it. A Buffer is also a Uint8Array, so it comes
 * first.
 * @type {Record<string, [(value: any) => boolean, (value: any) => unknown, (written: any) => unknown]>}
 */
const TYPES = {
  Date: [(value) => value instanceof Date, (date) => date.toJSON(), (text) => new Date(text ?? NaN)],
  BigInt: [(value) => typeof value === "bigint", String, BigInt],
  Number: [(value) => typeof value === "number" && !Number.isFinite(value), String, Number],
  Map: [(value) => value instanceof Map, (map) => [...map], (pairs) => new Map(pairs)],
  Set: [(value) => value instanceof Set, (set) => [...set], (items) => new Set(items)],
  Buffer: [(value) => globalThis.Buffer?.isBuffer(value), toBase64, (text) => globalThis.Buffer?.from(text, "base64") ?? fromBase64(text)],
  Uint8Array: [(value) => value instanceof Uint8Array, toBase64, fromBase64],
  // The caller's own object must not be taken for one of these.
  Object: [(value) => value?.$type !== undefined, Object.entries, Object.fromEntries],
};

/**
 * @param {unknown} result
 * @param {Serializer<any>} [serializer]
 * @returns {Stored}
 */
export function writeResult(result, serializer) {
  let isTyped = false;
  /** @type {(this: any, key: string, value: unknown) => unknown} */
  function tag(key, value) {
    for (const [name, [is, write]] of Object.entries(TYPES)) {
      // `this[key]` is the value before its `toJSON`.
      const found = [this[key], value].slice(name === "Object" ? 1 : 0).find(is);
      if (found === undefined) continue;
      isTyped = true;
      return { $type: name, value: write(found) };
    }
    return value;
  }
  const body = serializer ? serializer.stringify(result) : JSON.stringify(result, tag);
  if (body !== undefined && typeof body !== "string") throw new TypeError("the serializer must return a string");
  const kind = body === undefined ? UNDEFINED : isTyped ? TYPED : "application/json";
  return { status: 200, headers: { "content-type": kind }, body: body ?? "null" };
}

/**
 * @param {Stored} stored
 * @param {Serializer<any>} [serializer]
 * @returns {any}
 */
export function readResult({ headers, body = "" }, serializer = JSON) {
  const kind = headers?.["content-type"];
  if (kind === UNDEFINED) return undefined;
  if (kind !== TYPED) return serializer.parse(body);
  return JSON.parse(body, (_, value) => (value?.$type === undefined ? value : TYPES[value.$type][2](value.value)));
}
