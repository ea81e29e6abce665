// Publishes the events that receipts still have, and deletes the receipts that have expired.

import { withApplication } from "../messages.js";
import { callOnKey, refusal } from "../nodes.js";
import { flushMarks, markOf } from "./marks.js";
import { checkDatabase } from "./options.js";
import { DELETE, MARK_SENT, UNSENT } from "./table.js";
import { runAlone } from "./transaction.js";

/** @import { Swept } from "../../index.js" */
/** @import { Message } from "../messages.js" */
/** @import { Nodes } from "../nodes.js" */
/** @import { Source } from "./transaction.js" */

/**
 * @param {Nodes} nodes
 * @param {Source} database
 * @param {() => boolean} [isStopped] It ends the sweep early.
 * @returns {Promise<Swept>}
 */
export async function sweep(nodes, database, isStopped = () => false) {
  checkDatabase(database);
  const swept = { published: 0, refused: 0, deleted: 0 };
  await flushMarks(database);
  /** @type {(statement: string, values?: unknown[]) => Promise<any[]>} */
  const run = (statement, values) => runAlone(database, statement, values);
  for (let names = ["", "", ""], rows; !isStopped() && (rows = await run(UNSENT, names)).length > 0; ) {
    for (const { scope, account, key, unsent } of rows) {
      if (isStopped()) return swept;
      const left = [];
      for (const message of JSON.parse(unsent)) {
        if (await publish(nodes, account, message)) swept.published++;
        else left.push(message);
      }
      swept.refused += left.length;
      names = [scope, account, key];
      await run(MARK_SENT, [JSON.stringify([markOf(names, unsent, left)])]);
    }
  }
  for (let rows; !isStopped() && (rows = await run(DELETE)).length > 0; ) swept.deleted += rows.length;
  return swept;
}

/**
 * @param {Nodes} nodes
 * @param {string} account
 * @param {Message} message
 * @returns {Promise<boolean>}
 */
async function publish(nodes, account, message) {
  const response = await nodes.request(callOnKey(`/api/v1/app/${encodeURIComponent(account)}/msg`, withApplication(message, account), account));
  // Only this event has its id. A client in another language may have written its numbers differently.
  if (response.status === 202 || (response.status === 409 && String(response.json.detail).includes("eventId"))) return true;
  console.error(`onceward: the event ${message.eventId} of the account ${JSON.stringify(account)} is not published: ${refusal(response).message}`);
  return false;
}
