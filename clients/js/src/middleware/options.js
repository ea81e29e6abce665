// What the caller passes to the middleware and to calls. A mistake in it is an error.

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
 * @template {object} T
 * @param {Partial<T> | undefined} options
 * @param {T} defaults
 * @returns {T}
 */
export function withDefaults(options = {}, defaults) {
  const unknown = Object.keys(options).find((name) => !(name in defaults));
  if (unknown !== undefined) throw new TypeError(`there is no option ${unknown}; the options are ${Object.keys(defaults).join(", ")}`);
  return { ...defaults, ...Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined)) };
}

/**
 * What an option's function returned, as text. The text of an object would be the same for all callers.
 * @param {unknown} value
 * @param {string} option
 * @returns {string | undefined}
 */
export function nameOf(value, option) {
  if (value === undefined || value === null || value === "") return undefined;
  if (["string", "number", "bigint"].includes(typeof value)) return String(value);
  throw new TypeError(`${option} must return a string, a number or undefined, not a value of type ${typeof value}`);
}
