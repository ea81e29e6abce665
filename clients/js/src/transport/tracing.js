// The caller's OpenTelemetry trace. A queued call is sent later, from the asynchronous context of another caller, so it
// takes its own trace along.

/** All copies of @opentelemetry/api share their state under this name. */
const API = Symbol.for("opentelemetry.js.api.1");

/**
 * @typedef {object} Trace
 * @property {Record<string, string>} headers `traceparent` and its relatives.
 * @property {<T>(send: () => T) => T} run Makes the caller's span the parent of those that an instrumentation starts.
 */

export const hasTracing = () => Boolean(/** @type {any} */ (globalThis)[API]?.propagation);

/** @returns {Trace | undefined} */
export function currentTrace() {
  const { context, propagation } = /** @type {any} */ (globalThis)[API] ?? {};
  if (!context || !propagation) return undefined;
  /** @type {(headers: Trace["headers"], name: string, value: string) => void} */
  const set = (headers, name, value) => {
    if (/^[\w-]+$/.test(name) && /^[ -~]*$/.test(value)) headers[name] = value;
  };
  const [active, headers] = [context.active(), {}];
  propagation.inject(active, headers, { set });
  return { headers, run: (send) => context.with(active, send) };
}

/** @type {(trace: Trace | undefined) => boolean} */
export const isSampled = (trace) => /[13579bdf]$/.test(trace?.headers.traceparent ?? "");
