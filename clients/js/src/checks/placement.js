// Guesses which keys of a policy share a shard (crates/core/src/placement.rs), so that the first check of a key can go to
// its leader. A wrong guess only costs the forwarding between nodes that no guess would cost too.

import { isRate, nameOfRate } from "../rates.js";

/** A multiple of the usual numbers of shards, so the keys of a group share theirs. */
const GROUPS = 192n;
/** XXH3 has other rules for longer input. */
const INPUT_BYTES_MAX = 128;
/** The start of XXH3's default secret. */
const SECRET_HEX =
  "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671fcb79e64eccc0e578825ad07dccff7221b8084674f743248ee03590e6813a264c" +
  "3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364";

const secret = new DataView(Uint8Array.from(SECRET_HEX.match(/../g) ?? [], (byte) => Number.parseInt(byte, 16)).buffer);
const bytes = new Uint8Array(2 * INPUT_BYTES_MAX);
const input = new DataView(bytes.buffer);
const encoder = new TextEncoder();
/** @type {{ routingKey?: string, group?: string }} A cache of one entry, because each call needs its group twice. */
let lastCall = {};
/** @type {{ policy?: string, hashed: string[] }} */
let lastPolicy = { hashed: [] };

/**
 * Returns a name that keys on the same shard share.
 * @param {string | undefined} routingKey Only a policy with a key on the next line has a group.
 * @returns {string | undefined}
 */
export function groupOf(routingKey) {
  const end = routingKey?.indexOf("\n") ?? -1;
  if (routingKey === undefined || end < 0) return undefined;
  if (routingKey === lastCall.routingKey) return lastCall.group;
  const policy = routingKey.slice(0, end);
  if (policy !== lastPolicy.policy) lastPolicy = { policy, hashed: isRate(policy) ? [nameOfRate(policy)] : [] };
  const hash = hashOf([...lastPolicy.hashed, routingKey.slice(end + 1)]);
  lastCall = { routingKey, group: hash === undefined ? undefined : `${hash % GROUPS} ${policy}` };
  return lastCall.group;
}

/**
 * Hashes each part behind its length, unless they are too long.
 * @param {string[]} parts
 * @returns {bigint | undefined}
 */
function hashOf(parts) {
  let length = 0;
  for (const part of parts) {
    const { written } = encoder.encodeInto(part, bytes.subarray(length + 4));
    input.setUint32(length, written, true);
    length += 4 + written;
    if (length > INPUT_BYTES_MAX) return undefined;
  }
  return xxh3(length);
}

/** @type {(value: bigint) => bigint} */
const wrapped = (value) => BigInt.asUintN(64, value);
/** @type {(view: DataView, at: number) => bigint} */
const word = (view, at) => view.getBigUint64(at, true);
/** @type {(product: bigint) => bigint} */
const folded = (product) => wrapped(product) ^ (product >> 64n);
/** @type {(value: bigint, bits: bigint) => bigint} */
const rotated = (value, bits) => wrapped(value << bits) | (value >> (64n - bits));
/** @type {(at: number, inSecret: number) => bigint} */
const mixed = (at, inSecret) => folded((word(input, at) ^ word(secret, inSecret)) * (word(input, at + 8) ^ word(secret, inSecret + 8)));

/**
 * XXH3-64 with the seed 0, for the first 4 to 128 bytes of the input.
 * @param {number} length
 * @returns {bigint}
 */
function xxh3(length) {
  let hash = BigInt(length);
  if (length <= 8) {
    hash = (wrapped(word(input, 0) << 32n) | BigInt(input.getUint32(length - 4, true))) ^ word(secret, 8) ^ word(secret, 16);
    hash = wrapped((hash ^ rotated(hash, 49n) ^ rotated(hash, 24n)) * 0x9fb21c651e98df25n);
    hash = wrapped((hash ^ ((hash >> 35n) + BigInt(length))) * 0x9fb21c651e98df25n);
    return hash ^ (hash >> 28n);
  }
  if (length <= 16) {
    const [low, high] = [word(input, 0) ^ word(secret, 24) ^ word(secret, 32), word(input, length - 8) ^ word(secret, 40) ^ word(secret, 48)];
    const swapped = input.getBigUint64(0) ^ secret.getBigUint64(24) ^ secret.getBigUint64(32);
    hash += swapped + high + folded(low * high);
  } else {
    hash *= 0x9e3779b185ebca87n;
    for (let at = 0; 2 * at < length; at += 16) hash += mixed(at, 2 * at) + mixed(length - at - 16, 2 * at + 16);
  }
  hash = wrapped(hash);
  hash = wrapped((hash ^ (hash >> 37n)) * 0x165667919e3779f9n);
  return hash ^ (hash >> 32n);
}
