// Bytes: reading, hashing and encoding them, with nothing but what every runtime has.

import { sha256 } from "#crypto";

/** @typedef {Uint8Array<ArrayBuffer>} Bytes */

/** How many bytes become characters in one call, whose arguments are limited. */
const CHUNK = 8_192;
const [encoder, strictDecoder] = [new TextEncoder(), new TextDecoder("utf-8", { fatal: true, ignoreBOM: true })];

/** @type {(text: string) => Bytes} */
export const utf8 = (text) => encoder.encode(text);

/**
 * The text of valid UTF-8, and otherwise `undefined`. A byte order mark is kept.
 * @param {Uint8Array} bytes
 * @returns {string | undefined}
 */
export function textOf(bytes) {
  try {
    return strictDecoder.decode(bytes);
  } catch {
    return undefined;
  }
}

/**
 * One character for each byte, as headers and `btoa` have them.
 * @param {Uint8Array} bytes
 * @returns {string}
 */
export function toLatin1(bytes) {
  let text = "";
  // Spreading the bytes would take them one by one from an iterator, which is several times slower.
  for (let at = 0; at < bytes.length; at += CHUNK) text += Reflect.apply(String.fromCharCode, undefined, bytes.subarray(at, at + CHUNK));
  return text;
}

/**
 * @param {string} text
 * @returns {Bytes}
 */
export function fromLatin1(text) {
  const bytes = new Uint8Array(text.length);
  for (let at = 0; at < text.length; at++) bytes[at] = text.charCodeAt(at);
  return bytes;
}

/** @type {(bytes: Uint8Array) => string} */
export const toBase64 = (bytes) => btoa(toLatin1(bytes));

/** @type {(text: string) => Bytes} */
export const fromBase64 = (text) => fromLatin1(atob(text));

/**
 * @param {Uint8Array[]} parts
 * @returns {Bytes}
 */
export function concat(parts) {
  const all = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    all.set(part, at);
    at += part.length;
  }
  return all;
}

/**
 * SHA-256 in hexadecimal. Each part has its length before it, so that different parts never give the same bytes.
 * @param {Uint8Array[]} parts
 * @returns {Promise<string>}
 */
export async function digest(parts) {
  const all = new Uint8Array(parts.reduce((length, part) => length + 8 + part.length, 0));
  const lengths = new DataView(all.buffer);
  let at = 0;
  for (const part of parts) {
    lengths.setBigUint64(at, BigInt(part.length));
    all.set(part, at + 8);
    at += 8 + part.length;
  }
  return await sha256(all);
}
