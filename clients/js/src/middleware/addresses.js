// The default key of a limit: the client's IP address.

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
