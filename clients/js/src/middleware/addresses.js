// The default key of a limit: the client's IP address.

const FORWARDING_HEADERS = ["x-forwarded-for", "forwarded", "x-real-ip"];
/** The keys of loopback addresses. */
const LOOPBACK = /^(127\.|::\/64)/;
/** The keys of private, link-local and shared (100.64.0.0/10) addresses. */
const PRIVATE = /^((10|192\.168|169\.254|172\.(1[6-9]|2\d|3[01])|100\.(6[4-9]|[7-9]\d|1[01]\d|12[0-7]))\.|f([cd].|e[89ab]).:)/;

/** @type {(text: string) => string} A URL has one spelling for each IPv6 address. */
const plain = (text) => new URL(`http://[${text}]`).hostname.slice(1, -1);

/**
 * One customer has all addresses of an IPv6 /64. Clients without an address share one bucket.
 * @param {string} [reported] Some proxies add the client's port, which changes with each connection.
 * @returns {string}
 */
export function addressKey(reported) {
  if (!reported?.includes(":")) return reported || "unknown";
  const mapped = /^(?:::ffff:)?(\d+\.\d+\.\d+\.\d+)(?::\d+)?$/.exec(reported);
  if (mapped) return mapped[1];
  const address = /^\[(.*)\](?::\d+)?$/.exec(reported)?.[1] ?? reported;
  try {
    const [before, behind = []] = plain(address.split("%")[0]).split("::").map((half) => half.split(":").filter(Boolean));
    const groups = [...before, ...Array(8 - before.length - behind.length).fill("0"), ...behind];
    if (groups.slice(0, 6).join(":") !== "0:0:0:0:0:ffff") return `${plain(`${groups.slice(0, 4).join(":")}::`)}/64`;
    return groups.slice(6).flatMap((group) => [Number.parseInt(group, 16) >> 8, Number.parseInt(group, 16) & 255]).join(".");
  } catch {
    return address.replace(/:\d+$/, "");
  }
}

/**
 * Returns whether the key of a request's address is that of its proxy, which all of the proxy's clients would share.
 * A framework that trusts a proxy takes the address from one of these headers. All loopback addresses count as one, and
 * so does a Unix socket, which has no address.
 * @param {string} key
 * @param {import("node:http").IncomingHttpHeaders} [headers]
 * @returns {boolean}
 */
export function isUntrustedProxy(key, headers) {
  const values = FORWARDING_HEADERS.flatMap((name) => headers?.[name] ?? []);
  const isLoopback = key === "unknown" || LOOPBACK.test(key);
  if (values.length === 0 || !(isLoopback || PRIVATE.test(key))) return false;
  const named = values.join().toLowerCase().split(/[,;]/).map((part) => addressKey(part.trim().replace(/^for=|"/g, "")));
  return !named.some((other) => (isLoopback ? LOOPBACK.test(other) : other === key));
}
