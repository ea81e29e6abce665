// Verifies a Standard Webhook, and runs a handler once for its id.

import { RENEW_MAX_MS } from "../attempts.js";
import { concat, fromBase64, utf8 } from "../bytes.js";
import { Unverified } from "../errors.js";
import { once } from "./once.js";

/** @import { Webhook } from "../../index.js" */
/** @import { Nodes } from "../nodes.js" */

/** The specification recommends five minutes. */
const TOLERANCE_S = 300;
/** People can make senders repeat a webhook for weeks. If a process dies in its handler, the sender's retry runs it again. */
const ONCE_OPTIONS = /** @type {const} */ ({ ttlMs: 30 * 86_400_000, onLeaseExpiry: "takeover" });

/**
 * @param {Nodes} nodes
 * @param {string} sender
 * @param {Webhook} webhook
 * @param {(event: any, about: { id: string, type: string | undefined }) => unknown} handler
 * @returns {Promise<boolean>}
 */
export async function handleWebhook(nodes, sender, { secret, headers, body, leaseMs, renewForMs = RENEW_MAX_MS, ...others }, handler) {
  if ("database" in others) throw new TypeError("handleWebhook has no option database; call once with it in the handler");
  if (!(typeof body === "string" || body instanceof Uint8Array || body instanceof ArrayBuffer)) {
    throw new TypeError("the body must be the raw bytes of the request, because they are what is signed");
  }
  const bytes = typeof body === "string" ? utf8(body) : new Uint8Array(body);
  const given = inLowerCase(headers);
  const key = await verifiedId(await Promise.all([secret].flat().map(keyOf)), given, bytes);
  const event = JSON.parse(new TextDecoder().decode(bytes));
  const work = async () => void (await handler(event, { id: key, type: given.get("onceward-event-type") }));
  return !(await once(nodes, { account: sender, key }, work, { leaseMs, renewForMs, notDone: () => true, ...ONCE_OPTIONS })).replayed;
}

/** @param {string} text */
function decoded(text) {
  try {
    return fromBase64(text);
  } catch {
    return new Uint8Array();
  }
}

/** @param {string} secret */
function keyOf(secret) {
  const key = decoded(typeof secret === "string" ? secret.trim().replace(/^whsec_/, "") : "");
  if (key.length === 0) throw new TypeError("the secret must be base64, with or without whsec_ before it");
  return crypto.subtle.importKey("raw", key, { name: "HMAC", hash: "SHA-256" }, false, ["verify"]);
}

/** @param {Webhook["headers"]} headers */
function inLowerCase(headers) {
  /** @type {Map<string, string>} */
  const given = new Map();
  const note = (/** @type {unknown} */ value, /** @type {string} */ name) => void given.set(name.toLowerCase(), String(value ?? ""));
  if (typeof headers.forEach === "function") headers.forEach(note);
  else for (const [name, value] of Object.entries(headers)) note(value, name);
  return given;
}

/**
 * @param {Awaited<ReturnType<typeof keyOf>>[]} keys
 * @param {Map<string, string>} given The headers.
 * @param {Uint8Array<ArrayBuffer>} body
 * @returns {Promise<string>}
 */
async function verifiedId(keys, given, body) {
  if (given.has("webhook-challenge")) throw new Unverified("the request has a webhook-challenge, so it is no event; respond to that first");
  const prefix = given.has("webhook-id") ? "webhook" : "svix";
  const [id, timestamp, list] = ["id", "timestamp", "signature"].map((name) => given.get(`${prefix}-${name}`) ?? "");
  if (!id || !list || !/^\d+$/.test(timestamp)) throw new Unverified("the request lacks webhook-id, webhook-timestamp or webhook-signature");
  const signed = concat([utf8(`${id}.${timestamp}.`), body]);
  // Each signature hashes the body again. No sender has more secrets at once.
  const signatures = list.split(" ").filter((entry) => entry.startsWith("v1,")).slice(0, 16);
  const tries = keys.flatMap((key) => signatures.map((entry) => crypto.subtle.verify("HMAC", key, decoded(entry.slice(3)), signed)));
  if (!(await Promise.all(tries)).includes(true)) throw new Unverified("the signature doesn't fit the secret");
  if (Math.abs(Date.now() / 1_000 - Number(timestamp)) > TOLERANCE_S) {
    throw new Unverified("the signature is right, but its time is more than five minutes from this clock");
  }
  return id;
}
