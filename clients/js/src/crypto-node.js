// Hashing with node:crypto. package.json chooses between this file and crypto.js.

import { hash } from "node:crypto";

/** @type {typeof import("./crypto.js").sha256} Web Crypto would hand each hash to another thread, which costs more than most hashes. */
export const sha256 = async (bytes) => hash("sha256", bytes);
