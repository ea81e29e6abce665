// The real clock and timers, also while a test fakes the global ones. Without them, a call that fails would never end.

import timers from "node:timers";

export { performance } from "node:perf_hooks";

const countTimers = () => process.getActiveResourcesInfo?.().filter((kind) => kind === "Timeout").length;

/**
 * Tools also fake node:timers, perhaps since before this import. So a pair of functions is kept only once its timer has
 * shown up among the resources of the process. Until then, the module's present functions serve.
 * @template {"setInterval" | "setTimeout"} S
 * @template {"clearInterval" | "clearTimeout"} C
 * @param {S} set
 * @param {C} clear
 * @returns {[(typeof timers)[S], (typeof timers)[C]]}
 */
function real(set, clear) {
  /** @type {{ set?: any, clear?: any, isReal?: boolean }} */
  let pair = {};
  function current() {
    if (pair.isReal || pair.set === timers[set]) return pair;
    pair = { set: timers[set], clear: timers[clear] };
    const before = countTimers();
    const timer = pair.set(() => {}, 1_000);
    pair.isReal = countTimers() > before;
    pair.clear(timer);
    return pair;
  }
  current();
  return /** @type {any} */ ([(/** @type {unknown[]} */ ...given) => current().set(...given), (/** @type {unknown} */ timer) => current().clear(timer)]);
}

export const [setInterval, clearInterval] = real("setInterval", "clearInterval");
export const [setTimeout, clearTimeout] = real("setTimeout", "clearTimeout");
