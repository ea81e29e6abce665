// IP addresses, and the keys under which limits count them.

const IPV4 = /^((25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)\.){3}(25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)$/;
/** The keys of loopback addresses. */
const LOOPBACK = /^(127\.|::\/64)/;
/** The keys of private, link-local and shared (100.64.0.0/10) addresses. */
const PRIVATE = /^((10|192\.168|169\.254|172\.(1[6-9]|2\d|3[01])|100\.(6[4-9]|[7-9]\d|1[01]\d|12[0-7]))\.|f([cd].|e[89ab]).:)/;

/** @type {(text: string) => string} A URL has one spelling for each IPv6 address. */
const plain = (text) => new URL(`http://[${text}]`).hostname.slice(1, -1);

/** @type {(reported: string) => string} Some proxies add the client's port, which changes with each connection. */
export const withoutPort = (reported) => /^(?:::ffff:)?(\d+\.\d+\.\d+\.\d+)(?::\d+)?$/.exec(reported)?.[1] ?? /^\[(.*)\](?::\d+)?$/.exec(reported)?.[1] ?? reported;

/**
 * Returns the eight groups of an IPv6 address, or of an IPv4 address that is mapped to one.
 * @param {string} address
 * @returns {string[] | undefined} It is missing for any other text.
 */
function groupsOf(address) {
  const text = IPV4.test(address) ? `::ffff:${address}` : address.split("%")[0];
  if (!/^[\da-f:.]+$/i.test(text) || !URL.canParse(`http://[${text}]`)) return undefined;
  const [before, behind = []] = plain(text).split("::").map((half) => half.split(":").filter(Boolean));
  return [...before, ...Array(8 - before.length - behind.length).fill("0"), ...behind];
}

/** @type {(address: string) => boolean} */
export const isAddress = (address) => IPV4.test(address) || groupsOf(address) !== undefined;

/**
 * Returns the 128 bits of an address.
 * @param {string} address
 * @returns {bigint | undefined}
 */
export function bitsOf(address) {
  if (IPV4.test(address)) return BigInt(address.split(".").reduce((sum, part) => sum * 256 + Number(part), 0xffff));
  return groupsOf(address)?.reduce((sum, group) => (sum << 16n) + BigInt(`0x${group}`), 0n);
}

/**
 * One customer has all addresses of an IPv6 /64. Clients without an address share one bucket.
 * @param {string} [reported]
 * @returns {string}
 */
export function addressKey(reported) {
  if (!reported?.includes(":")) return reported || "unknown";
  const address = withoutPort(reported);
  const groups = IPV4.test(address) ? undefined : groupsOf(address);
  if (groups === undefined) return address.replace(/:\d+$/, "");
  if (groups.slice(0, 6).join(":") !== "0:0:0:0:0:ffff") return `${plain(`${groups.slice(0, 4).join(":")}::`)}/64`;
  return groups.slice(6).flatMap((group) => [Number.parseInt(group, 16) >> 8, Number.parseInt(group, 16) & 255]).join(".");
}

/** @type {(address: string) => boolean} */
export const isLoopback = (address) => LOOPBACK.test(addressKey(address));

/** @type {(address: string) => boolean} Loopback addresses are private too. */
export const isPrivate = (address) => isLoopback(address) || PRIVATE.test(addressKey(address));
