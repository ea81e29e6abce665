// The real clock and timers, also while a test fakes the global ones. Without them, a call that fails would never end.

import timers from "node:timers";

export { performance } from "node:perf_hooks";

/**
 * Tools also fake node:timers, perhaps since before this import. So a function is kept only once it is the real one.
 * @template {"clearInterval" | "clearTimeout" | "setInterval" | "setTimeout"} N
 * @param {N} name
 * @returns {(typeof timers)[N]}
 */
function real(name) {
  /** @type {(present: any) => any} */
  const unfaked = (present) => present.clock?.[`_${name}`] ?? (present.name === name ? present : undefined);
  let known = unfaked(timers[name]);
  return /** @type {any} */ ((/** @type {unknown[]} */ ...given) => ((known ??= unfaked(timers[name])) ?? timers[name])(...given));
}

export const [clearInterval, clearTimeout, setInterval, setTimeout] = [real("clearInterval"), real("clearTimeout"), real("setInterval"), real("setTimeout")];
