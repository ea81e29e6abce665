// What the copies of this package in one process share. Next.js bundles it once for its proxy and once for its routes,
// and a program may both import and require it.

const NAME = "onceward-client 0.8.0";

/** @type {Record<string, any>} */
const values = (/** @type {any} */ (globalThis)[Symbol.for(NAME)] ??= {});

/**
 * Returns the value that the first copy has given for this name.
 * @template T
 * @param {string} name
 * @param {T} value
 * @returns {T}
 */
export function shared(name, value) {
  return (values[name] ??= value);
}

/**
 * Lets `instanceof` accept what another copy has made of these classes.
 * @param {Record<string, Function>} classes
 */
export function shareClasses(classes) {
  for (const [name, kind] of Object.entries(classes)) {
    const mark = Symbol.for(`${NAME} ${name}`);
    /** @type {(this: Function, value: any) => boolean} A subclass inherits this function. */
    const hasInstance = function (value) {
      return this === kind ? value?.[mark] === true : Function.prototype[Symbol.hasInstance].call(this, value);
    };
    Object.defineProperty(kind.prototype, mark, { value: true });
    Object.defineProperty(kind, Symbol.hasInstance, { value: hasInstance });
  }
}
