// Finds out whether a transaction belongs to the client's `database`, from which alone the client sends events.

import { clearTimeout, setTimeout } from "#clock";
import { IDENTIFY_DATABASE } from "./table.js";
import { runAlone } from "./transaction.js";

/** @import { Nodes } from "../nodes.js" */
/** @import { Table } from "./transaction.js" */

/** @type {(nodes: Nodes) => number} The wait for the pool ends, because its last connection may be that of the waiting transaction. */
const waitMsOf = (nodes) => Math.min(Math.max(nodes.deadlineMs / 10, 500), 60_000);

/**
 * Each client's identity that its pool has last reported, the checks that have confirmed an identity or are running, and the last
 * identity that was refused.
 * @type {WeakMap<Nodes, { confirmed: string, checks: Map<string, Promise<boolean>>, refused: string }>}
 */
const known = new WeakMap();

/** @type {(nodes: Nodes) => string} It is empty at first. */
export const confirmedIdentity = (nodes) => known.get(nodes)?.confirmed ?? "";

/**
 * Throws if the pool says that it has another identity.
 * @param {Table} table
 * @param {string} identity What `IDENTIFY_DATABASE` returns in the transaction.
 * @returns {Promise<void>}
 */
export async function checkIdentity(table, identity) {
  const own = known.get(table.nodes) ?? { confirmed: "", checks: new Map(), refused: "" };
  known.set(table.nodes, own);
  const isOther = own.checks.get(identity) ?? new Promise((resolve) => {
    // A function may lead each tenant to a database of its own.
    const hasOtherName = typeof table.database !== "function" && !identity.startsWith(own.confirmed.slice(0, 32));
    const timer = setTimeout(resolve, waitMsOf(table.nodes), hasOtherName || own.refused === identity);
    void runAlone(table, IDENTIFY_DATABASE).catch(() => []).then(([found]) => {
      clearTimeout(timer);
      if (found?.status === identity) own.confirmed = identity;
      else own.checks.delete(identity);
      if (found && found.status !== identity) own.refused = identity;
      resolve(found?.status !== identity && (hasOtherName || own.refused === identity));
    });
  });
  own.checks.set(identity, isOther);
  if (await isOther) throw new TypeError("this transaction belongs to another database than the client's option database, from which events are sent: use a client for each database");
}
