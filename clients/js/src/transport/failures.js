// Classifies the error of a call that got no response. Only the errors that are listed here can mean an outage.

import { isShortOfFiles } from "#runtime";

/**
 * - `unreachable`: no connection was made, so nothing was sent.
 * - `broken`: the connection broke. It may have been a kept one that the node had closed.
 * - `silent`: the node sent nothing on any connection for a whole timeout.
 * - `slow`: the response didn't come in time, although the node is alive.
 * - `own`: this process failed, for example because it has no file descriptor left.
 * @typedef {"unreachable" | "broken" | "silent" | "slow" | "own"} FailureKind
 */

/** @typedef {{ kind: FailureKind, reason: string, cause: unknown }} Failure */

/** The last code of each list is Bun's. */
const UNREACHABLE = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "EHOSTUNREACH", "EHOSTDOWN", "ENETUNREACH", "ENETDOWN", "ConnectionRefused"];
const BROKEN = ["ECONNRESET", "ECONNABORTED", "EPIPE", "ETIMEDOUT", "UND_ERR_SOCKET", "UND_ERR_CONNECT_TIMEOUT", "UND_ERR_PRX_CONN", "ConnectionClosed"];
/** undici's `ProxyAgent` gives this code to every status with which a proxy refuses a tunnel, such as the 502 for a dead node. */
const NO_TUNNEL = "UND_ERR_ABORTED";
/** The network errors of browsers, Deno and Cloudflare Workers have no code. */
const NETWORK_MESSAGE = /fetch failed|failed to fetch|load failed|network|error sending request/i;

/**
 * @param {any} error
 * @returns {Failure}
 */
export function failureOf(error) {
  // undici's `fetch` may put a DOMException, whose code is a number, around the error with the documented code.
  const cause = [error?.cause, error?.cause?.cause].find((each) => typeof each?.code === "string") ?? error?.cause ?? error;
  // A name with several addresses has an error for each. A host without IPv6 can't use some of them.
  /** @type {any[]} */
  const all = Array.isArray(cause?.errors) ? cause.errors : [cause];
  const usable = all.filter((each) => !(each?.address?.includes(":") && ["EADDRNOTAVAIL", "EAFNOSUPPORT"].includes(each.code)));
  // A resolver that can't open its files says that the name doesn't exist.
  if (cause?.syscall === "getaddrinfo" && isShortOfFiles()) return { kind: "own", reason: `${cause.message}, with too many open files`, cause: error };
  const kinds = usable.map((each) => kindOf(each?.code, `${error} ${each}`));
  const kind = kinds.length === 0 || kinds.includes("own") ? "own" : kinds.includes("broken") ? "broken" : "unreachable";
  return { kind, reason: all.map((each) => each?.message ?? String(each)).join(", "), cause: error };
}

/**
 * @param {string | undefined} code
 * @param {string} message
 * @returns {FailureKind}
 */
function kindOf(code, message) {
  if (code === undefined) return NETWORK_MESSAGE.test(message) ? "broken" : "own";
  // A proxy that forbids the tunnel or wants credentials says nothing about the nodes.
  if (code === NO_TUNNEL) return /\(4\d\d\)/.test(message) ? "own" : "broken";
  return UNREACHABLE.includes(code) ? "unreachable" : BROKEN.includes(code) ? "broken" : "own";
}
