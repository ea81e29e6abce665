// The API token of a client: a fixed text, a file that may be replaced, or a function. No message may contain it.

import { performance } from "#clock";
import { readText } from "#runtime";
import { rareLog } from "../log.js";

/** @import { Options } from "../../index.js" */

/** @typedef {() => string | undefined | Promise<string>} Authorization Returns the header for one HTTP request. */

const REREAD_MS = 1_000;
const ALLOWED = "a string of printable ASCII characters";

/** @type {(token: unknown) => string | undefined} A token from a file may have a byte order mark and a line break. */
const headerOf = (token) => (typeof token === "string" && /^[ -~]+$/.test(token.trim()) ? `Bearer ${token.trim()}` : undefined);

/**
 * @param {Options} options
 * @returns {Authorization}
 */
export function authorizationOf({ token, tokenFile }) {
  if (token && tokenFile !== undefined) throw new TypeError("give either token or tokenFile, not both");
  if (tokenFile !== undefined) return fromFile(tokenFile);
  if (typeof token === "function") return () => fromFunction(token);
  const header = headerOf(token);
  if (token && header === undefined && !(typeof token === "string" && token.trim() === "")) throw new TypeError(`token must be ${ALLOWED}, or a function that returns one`);
  return () => header;
}

/**
 * @param {() => unknown} getToken
 * @returns {Promise<string>}
 */
async function fromFunction(getToken) {
  let token;
  try {
    token = await getToken();
  } catch (error) {
    // The message of a parser may quote the token.
    throw new Error(`the function token has thrown ${Object(error).code ?? Object(error).name}`, { cause: error });
  }
  const header = headerOf(token);
  if (header === undefined) throw new TypeError(`the function token must return ${ALLOWED}`);
  return header;
}

/**
 * @param {string | URL} path
 * @returns {Authorization}
 */
function fromFile(path) {
  if (typeof path !== "string" && !(path instanceof URL)) throw new TypeError("tokenFile must be the path of a file");
  const read = () => {
    const header = headerOf(readText(path));
    if (header === undefined) throw new TypeError(`tokenFile must contain ${ALLOWED}, and ${path} does not`);
    return header;
  };
  const log = rareLog("warn");
  let [header, readAt] = [read(), performance.now()];
  return () => {
    if (performance.now() - readAt < REREAD_MS) return header;
    readAt = performance.now();
    try {
      header = read();
    } catch (error) {
      log(`tokenFile gives no token, so the last one stays in use: ${error}`);
    }
    return header;
  };
}
