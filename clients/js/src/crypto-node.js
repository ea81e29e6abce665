// Cryptography in Node.js, whose version 18 has no global for Web Crypto.

import { createHash } from "node:crypto";

export { webcrypto as crypto } from "node:crypto";

/** @type {typeof import("./crypto.js").sha256} Web Crypto would hand each hash to another thread, which costs more than most hashes. */
export const sha256 = async (bytes) => createHash("sha256").update(bytes).digest("hex");
