// Hashing with Web Crypto, in runtimes without node:crypto. package.json chooses between this file and crypto-node.js.

/** @type {(bytes: Uint8Array<ArrayBuffer>) => Promise<string>} The hash is in hexadecimal. */
export const sha256 = async (bytes) => Array.from(new Uint8Array(await crypto.subtle.digest("SHA-256", bytes)), (byte) => byte.toString(16).padStart(2, "0")).join("");
