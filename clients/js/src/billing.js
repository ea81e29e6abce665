// Prepaid credits, and what keys were charged in their periods.

import { periodOf } from "./limits.js";
import { asName, Call, refusal } from "./nodes.js";

/** @import { ChargedPeriod } from "../index.js" */
/** @import { Nodes } from "./nodes.js" */

/** The longest page of periods. */
const PERIODS_MAX = 1_000;

/** @type {(policy: string, key: string) => string} */
export const keyPath = (policy, key) => `/v1/limits/${encodeURIComponent(policy)}/${encodeURIComponent(key)}`;

/**
 * @param {Nodes} nodes
 * @param {string} policy
 * @param {string} key
 * @param {{ amount: number, purchaseId?: string, expiresAt?: Date | string | null }} credits
 * @returns {Promise<number>}
 */
export async function addCredits(nodes, policy, key, { amount, purchaseId, expiresAt }) {
  // JSON has null for such a date, which would mean that the credits never expire.
  if (expiresAt instanceof Date && Number.isNaN(expiresAt.getTime())) throw new RangeError("expiresAt is an invalid date");
  if (purchaseId === undefined) throw new TypeError("credits need a purchaseId, like the id of their payment");
  const body = { id: asName(purchaseId), amount, expires_at: expiresAt };
  const response = await nodes.request(new Call("POST", `${keyPath(policy, key)}/credits`, body, `${policy}\n${key}`));
  if (response.status !== 200 && response.status !== 201) throw refusal(response);
  return response.json.credits;
}

/**
 * @param {Nodes} nodes
 * @param {string} policy
 * @param {string} key
 * @returns {Promise<ChargedPeriod[]>}
 */
export async function history(nodes, policy, key) {
  const response = await nodes.request(new Call("GET", `${keyPath(policy, key)}/periods?limit=${PERIODS_MAX}`, undefined, `${policy}\n${key}`));
  if (response.status !== 200) throw refusal(response);
  /** @type {(period: any) => ChargedPeriod} */
  const read = ({ plan, limit, charged, prepaid, overage, final, ...bounds }) => ({ ...periodOf(bounds), plan, limit, charged, prepaid, overage, final });
  return response.json.data.map(read);
}
