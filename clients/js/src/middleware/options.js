// Checks the arguments of the middleware, and what the functions in its options return.

import { nodesOfClients } from "../nodes.js";

/** @import { Nodes } from "../nodes.js" */

/**
 * @param {object} onceward
 * @returns {Nodes}
 */
export function nodesOf(onceward) {
  const nodes = nodesOfClients.get(onceward);
  if (nodes === undefined) throw new TypeError("the first argument must be an Onceward");
  return nodes;
}

/**
 * @param {Record<string, unknown>} options
 * @param {"function" | "boolean"} type
 * @param {string[]} names An option that is `undefined` is left out.
 */
export function expectType(options, type, names) {
  const wrong = names.find((name) => options[name] !== undefined && typeof options[name] !== type);
  if (wrong !== undefined) throw new TypeError(`${wrong} must be ${type === "boolean" ? "true or false" : "a function of the request"}`);
}

/** @param {unknown} scope */
export function checkScope(scope) {
  if (!(typeof scope === "string" || Number.isInteger(scope) || scope === null)) throw new TypeError("scope must be a string");
}

/** @type {(value: unknown) => boolean} */
export const isStatusList = (value) => Array.isArray(value) && value.every((status) => Number.isInteger(status) && status >= 100 && status < 600);

/**
 * What an option's function returned, as text. The text of `true` or of an object would be the same for all callers.
 * @param {unknown} value
 * @param {string} option
 * @returns {string | undefined}
 */
export function nameOf(value, option) {
  if (value === undefined || value === null || value === false || value === "") return undefined;
  if (typeof value === "string" || typeof value === "bigint" || Number.isInteger(value)) return String(value);
  const given = ["number", "boolean"].includes(typeof value) ? value : `a value of type ${typeof value}`;
  throw new TypeError(`${option} must return a string or an integer, or else undefined, null or false, not ${given}`);
}
