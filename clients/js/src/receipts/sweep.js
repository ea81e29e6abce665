// Publishes the events that receipts still have, and deletes the receipts that have expired.

import { createApplication } from "../attempts.js";
import { Call, refusal } from "../nodes.js";
import { flushMarks } from "./marks.js";
import { checkDatabase } from "./pool.js";
import { DELETE, MARK_SENT, STORE, UNSENT } from "./table.js";
import { aside } from "./transaction.js";

/** @import { Swept } from "../../index.js" */
/** @import { Nodes } from "../nodes.js" */
/** @import { Source } from "./transaction.js" */

/** Applications warn if nobody has swept for this long. */
export const SWEEP_WITHIN_S = 600;
const NOBODY = ["", "", ""];

/**
 * @param {Nodes} nodes
 * @param {Source} database
 * @returns {Promise<Swept>}
 */
export async function sweep(nodes, database) {
  checkDatabase(database);
  const swept = { published: 0, refused: 0, deleted: 0 };
  await flushMarks(database);
  /** @type {(statement: string, values?: unknown[]) => Promise<any[]>} */
  const run = (statement, values) => aside(database, statement, values);
  for (let names = NOBODY, rows; (rows = await run(UNSENT, names)).length > 0; ) {
    for (const { scope, account, key, unsent } of rows) {
      const left = [];
      for (const message of JSON.parse(unsent)) {
        if (await publish(nodes, account, message)) swept.published++;
        else left.push(message);
      }
      swept.refused += left.length;
      names = [scope, account, key];
      await run(MARK_SENT, [JSON.stringify([{ names, unsent, rest: left.length > 0 ? JSON.stringify(left) : null }])]);
    }
  }
  await run(STORE, [...NOBODY, "", SWEEP_WITHIN_S, "", null]);
  for (let rows; (rows = await run(DELETE)).length > 0; ) swept.deleted += rows.length;
  return swept;
}

/**
 * @param {Nodes} nodes
 * @param {string} account
 * @param {{ eventId: string }} message
 * @returns {Promise<boolean>}
 */
async function publish(nodes, account, message) {
  const call = new Call("POST", `/api/v1/app/${encodeURIComponent(account)}/msg`, message, account);
  let answer = await nodes.ask(call);
  if (answer.status === 404 && (answer = await createApplication(nodes, account)).ok) answer = await nodes.ask(call);
  // Only this event has its id. A client in another language may have written its numbers differently.
  if (answer.status === 202 || (answer.status === 409 && String(answer.json.detail).includes("eventId"))) return true;
  console.error(`onceward: the event ${message.eventId} of the account ${JSON.stringify(account)} is not published: ${refusal(answer).message}`);
  return false;
}
