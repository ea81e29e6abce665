// Publishes all events that a table still has, and deletes the receipts that have expired.

import { Unavailable } from "../errors.js";
import { post, sendEvents } from "./sending.js";
import { DELETE, MARK_SENT, REFUSED, UNSENT } from "./table.js";
import { runAlone } from "./transaction.js";

/** @import { Swept } from "../../index.js" */
/** @import { Table } from "./transaction.js" */

/**
 * @param {Table} table
 * @param {() => boolean} [isStopped] It ends the sweep early.
 * @returns {Promise<Swept>}
 */
export async function sweep(table, isStopped = () => false) {
  const swept = { published: (await sendEvents(table)).published, refused: 0, deleted: 0 };
  // These rows are refused events, and the receipts of version 0.8.0, which have a list of events.
  for (let names = ["", "", ""], rows; !isStopped() && (rows = await runAlone(table, UNSENT, names)).length > 0; ) {
    /** @type {string[][]} */
    const lists = rows.map(({ unsent }) => JSON.parse(unsent, keepingDigits).map((/** @type {unknown} */ message) => JSON.stringify(message)));
    const outcomes = await post(table.nodes, rows.flatMap(({ scope, account }, at) => lists[at].map((text) => ({ account, text, isInReceipt: scope !== REFUSED }))));
    if (outcomes.includes("failed")) throw new Unavailable("the cluster has not taken all events");
    const marks = rows.map(({ scope, account, key, unsent }, at) => {
      const left = lists[at].filter(() => outcomes.shift() === "refused");
      [names, swept.published, swept.refused] = [[scope, account, key], swept.published + lists[at].length - left.length, swept.refused + left.length];
      return { scope, account, key, read: unsent, rest: left.length > 0 ? `[${left.join(",")}]` : null };
    });
    await runAlone(table, MARK_SENT, [JSON.stringify(marks.filter(({ read, rest }) => read !== rest))]);
  }
  for (let rows; !isStopped() && (rows = await runAlone(table, DELETE)).length > 0; ) swept.deleted += rows.length;
  return swept;
}

/** @type {(name: string, value: unknown, context?: { source?: string }) => unknown} A reviver that doesn't round large numbers. */
const keepingDigits = (_, value, context) => (typeof value === "number" && context?.source ? /** @type {any} */ (JSON).rawJSON(context.source) : value);
