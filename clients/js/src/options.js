// The options of calls and middleware. An unknown one is an error.

/**
 * @template {object} T
 * @param {Partial<T> | undefined} options
 * @param {T} defaults
 * @returns {T}
 */
export function withDefaults(options = {}, defaults) {
  if (typeof options !== "object" || options === null) throw new TypeError(`the options must be an object with some of ${Object.keys(defaults).join(", ")}`);
  const unknown = Object.keys(options).find((name) => !(name in defaults));
  if (unknown !== undefined) throw new TypeError(`there is no option ${unknown}; the options are ${Object.keys(defaults).join(", ")}`);
  return { ...defaults, ...Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined)) };
}
