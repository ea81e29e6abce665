// The caller's trace. OpenTelemetry adds it to the requests of `fetch` and node:http, but knows nothing of our sockets.

/** All copies of @opentelemetry/api share their state under this name. */
const API = Symbol.for("opentelemetry.js.api.1");

export const hasTracing = () => Boolean(/** @type {any} */ (globalThis)[API]?.propagation);

/** @returns {string} The lines for the head of a request. */
export function currentTrace() {
  const { context, propagation } = /** @type {any} */ (globalThis)[API] ?? {};
  if (!context || !propagation) return "";
  let lines = "";
  /** @type {(carrier: unknown, name: string, value: string) => void} */
  const set = (_, name, value) => {
    if (/^[\w-]+$/.test(name) && /^[ -~]*$/.test(value)) lines += `${name}: ${value}\r\n`;
  };
  propagation.inject(context.active(), {}, { set });
  return lines;
}

/** @type {(trace: string) => boolean} */
export const isSampled = (trace) => trace !== "" && /^traceparent: \S+[13579bdf]\r/m.test(trace);
