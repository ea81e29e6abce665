// The bytes that stand for an upload which @fastify/multipart has read into the body, with `attachFieldsToBody`.

import { concat, utf8 } from "../bytes.js";

/**
 * Returns `undefined` if the content of a file is not in the body.
 * @param {object} body It has the parts by name, or with `keyValues` only their values.
 * @returns {Promise<Uint8Array | undefined>}
 */
export async function bytesOfUpload(body) {
  /** @type {Uint8Array[]} */
  const chunks = [];
  for (const [name, parts] of Object.entries(body)) {
    for (const part of [parts].flat()) {
      const isPart = part?.fields === body;
      const value = isPart ? ((await fileOf(part)) ?? part.value) : part;
      if (value === undefined) return undefined;
      const content = value instanceof Uint8Array ? value : utf8(JSON.stringify(value));
      chunks.push(utf8(JSON.stringify([name, content.length, ...(isPart ? [part.filename, part.mimetype] : [])])), content);
    }
  }
  return concat(chunks);
}

/**
 * Returns the content of a file, unless the option `onFile` has streamed it elsewhere.
 * @param {{ file?: { bytesRead: number }, toBuffer: () => Promise<Uint8Array> }} part
 * @returns {Promise<Uint8Array | undefined>}
 */
async function fileOf(part) {
  const content = part.file && (await part.toBuffer().catch(() => undefined));
  return content?.length === part.file?.bytesRead ? content : undefined;
}
