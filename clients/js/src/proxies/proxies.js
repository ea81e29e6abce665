// The option `proxies`, and the rules that find a client's address behind proxies.
//
// Each proxy appends its peer to X-Forwarded-For, and a client can write anything before that. So the header is read from
// the right, and only as far as the proxies reach. If the client can't be told, its request is refused: a guess would
// put all clients into one bucket, or let each choose its own.

import { variable } from "#runtime";
import { UnknownAddress } from "../errors.js";
import { addressKey, bitsOf, isAddress, isLoopback, isPrivate, withoutPort } from "./addresses.js";

/** @import { Connection } from "./connections.js" */

/** @typedef {number | ((address: string) => boolean) | undefined} Proxies Their number, or a test for their addresses. */

const PROXIES_MAX = 16;
const FORWARDING_HEADERS = ["x-forwarded-for", "forwarded", "x-real-ip"];
const REMEDY =
  "set the client's option proxies, or ONCEWARD_PROXIES, to the number of proxies in front of this app or to their address ranges, " +
  "and let each proxy append to X-Forwarded-For";
const NOT_FORWARDED =
  "a request has no X-Forwarded-For although proxies is set. Unless it came directly, as a health check does, all clients of " +
  "your proxy share one limit: let the proxy append to that header";

let hasWarned = false;

/**
 * @param {unknown} option
 * @returns {Proxies}
 */
export function proxiesOf(option) {
  const given = option === undefined ? variable("ONCEWARD_PROXIES")?.trim() || undefined : option;
  if (given === undefined) return undefined;
  const isCount = ["number", "string"].includes(typeof given) && /^\s*\d+\s*$/.test(String(given));
  if (isCount && Number(given) <= PROXIES_MAX) return Number(given);
  const ranges = (typeof given === "string" ? given.split(",") : [given].flat()).map(rangeOf);
  if (ranges.length === 0 || !ranges.every((range) => range !== undefined)) {
    const allowed = `the number of proxies in front of the app (0 to ${PROXIES_MAX}), or their addresses and ranges, like "10.0.0.0/8, 192.0.2.1", without /0`;
    throw new RangeError(`${option === undefined ? "ONCEWARD_PROXIES" : "proxies"} must be ${allowed}, not "${given}"`);
  }
  return (address) => {
    const bits = bitsOf(address);
    return bits !== undefined && ranges.some(({ first, hostBits }) => (bits ^ first) >> hostBits === 0n);
  };
}

/**
 * @param {unknown} text
 * @returns {{ first: bigint, hostBits: bigint } | undefined}
 */
function rangeOf(text) {
  const [, address = "", prefix] = (typeof text === "string" && /^([^/]+)(?:\/([1-9]\d*))?$/.exec(text.trim())) || [];
  const [first, length] = [bitsOf(address), address.includes(":") ? 128 : 32];
  const hostBits = length - Number(prefix ?? length);
  return first === undefined || hostBits < 0 ? undefined : { first, hostBits: BigInt(hostBits) };
}

/**
 * Returns the key of the client's address, or throws `UnknownAddress`.
 * @param {Connection} connection
 * @param {Proxies} proxies
 * @returns {string}
 */
export function clientKey(connection, proxies) {
  const reported = proxies === undefined ? connection.reported : connection.peer;
  if (proxies === 0 || FORWARDING_HEADERS.every((name) => connection.header(name) === undefined)) {
    if (typeof proxies === "number" && proxies > 0 && !hasWarned) {
      hasWarned = true;
      console.warn(`onceward: ${NOT_FORWARDED}`);
    }
    return addressKey(reported);
  }
  const entries = (connection.header("x-forwarded-for") ?? "").split(",").map((entry) => withoutPort(entry.trim())).filter(Boolean);
  if (typeof proxies === "number") return keyOfEntry(entries, entries.length - proxies);
  if (proxies) {
    if (reported === undefined && connection.hasLeft) throw unknown("its connection is closed");
    const at = Math.max(entries.findLastIndex((entry) => !proxies(entry)), 0);
    if (reported === undefined || proxies(withoutPort(reported))) return keyOfEntry(entries, at);
    // A server that trusts proxies may have replaced the peer with one of the entries.
    const keys = entries.map(addressKey);
    if (keys[at] === addressKey(reported)) return keyOfEntry(entries, at);
    if (keys.includes(addressKey(reported))) throw unknown("it has come through a proxy outside the ranges");
  } else if (mayBeForged(connection, entries)) {
    throw unknown("the framework believes every sender of X-Forwarded-For, so a client could choose its address");
  }
  const address = reported ?? "127.0.0.1";
  if (isPrivate(address)) {
    const isSame = isSameHostAs(address);
    const named = FORWARDING_HEADERS.map((name) => connection.header(name)).join().toLowerCase().split(/[,;]/).map((part) => part.trim().replace(/^for=|"/g, ""));
    if (!named.some(isSame)) throw unknown("a proxy has forwarded it, and all of that proxy's clients would share one limit");
    expectClient(entries, entries.findLastIndex(isSame));
  }
  return addressKey(reported);
}

/**
 * Whether the framework has taken the first entry from a sender on the internet. A single entry may be from a proxy that
 * overwrites the header.
 * @param {Connection} connection
 * @param {string[]} entries
 * @returns {boolean}
 */
function mayBeForged(connection, entries) {
  return entries.slice(1).some((sender) => !isPrivate(sender) && isAddress(sender)) && connection.trustsEverybody;
}

/**
 * @param {string[]} entries
 * @param {number} at
 * @returns {string}
 */
function keyOfEntry(entries, at) {
  if (!isAddress(entries[at] ?? "")) throw unknown("X-Forwarded-For has no IP address where the first proxy should have written it");
  expectClient(entries, at);
  return addressKey(entries[at]);
}

/**
 * Throws if an entry is a private address that has forwarded for another. nginx's real_ip module only repeats the client.
 * @param {string[]} entries
 * @param {number} at
 */
function expectClient(entries, at) {
  if (at > 0 && isPrivate(entries[at]) && !entries.slice(0, at).every(isSameHostAs(entries[at]))) throw unknown("it has come through more proxies than are configured");
}

/** @type {(address: string) => (other: string) => boolean} All loopback addresses count as one. */
const isSameHostAs = (address) => (other) => (isLoopback(address) ? isLoopback(other) : addressKey(other) === addressKey(address));

/** @type {(why: string) => UnknownAddress} */
const unknown = (why) => new UnknownAddress(`the address of this request's client is unknown, because ${why}: ${REMEDY}`);

/**
 * Like `clientKey`, but a request that can't have an address is an error too.
 * @param {Connection} connection
 * @param {Proxies} proxies
 * @returns {string}
 */
export function clientAddress(connection, proxies) {
  if (proxies === undefined && !connection.reportsAddress) throw unknown("this runtime reports none");
  return clientKey(connection, proxies);
}
