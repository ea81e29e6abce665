// Publishes an event in the caller's own transaction. It is a row of the receipts' table until sending.js has sent it.

import { Outbox } from "../messages.js";
import { ALLOWED, rowsIn } from "./libraries.js";
import { checkIdentity, confirmedIdentity } from "./own-database.js";
import { borrowed } from "./pool.js";
import { keepSwept } from "./sweeper.js";
import { ADD_EVENT, UNSENT_AGE } from "./table.js";
import { openTransactions, runAlone } from "./transaction.js";

/** @import { Message } from "../messages.js" */
/** @import { Nodes } from "../nodes.js" */
/** @import { Table } from "./transaction.js" */

/**
 * Returns the values of an event's row.
 * @param {Message} message
 * @param {number} place Its place in the statement.
 * @returns {string[]}
 */
export function rowOf({ account, eventType, eventId = crypto.randomUUID(), payload }, place) {
  const endOfKey = `${String(place).padStart(2, "0")}x${crypto.randomUUID().replaceAll("-", "")}`;
  return [String(account), endOfKey, JSON.stringify([{ eventType, eventId, payload }])];
}

/**
 * @param {Nodes} nodes
 * @param {any} transaction
 * @param {Required<Message>} event
 * @returns {Promise<void>}
 */
export async function publishIn(nodes, transaction, { account, eventType, payload, eventId }) {
  const message = new Outbox().add(eventType, payload, account, eventId);
  const own = openTransactions.get(transaction);
  const run = own ? own.rowsOfWork : rowsIn(transaction);
  const database = own?.database ?? nodes.database;
  if (database === undefined) throw new TypeError("to publish in a transaction, give the client the option database, through which it sends the committed events");
  const add = async (/** @type {string[]} */ ...conditions) => (await run(ADD_EVENT, [...rowOf(message, 0), ...conditions]))[0];
  if (borrowed.has(transaction)) throw new TypeError(ALLOWED);
  let added = await add("%", own ? "%" : confirmedIdentity(nodes));
  if (!added.schema) {
    if (!own) await checkIdentity({ nodes, database }, added.identity);
    added = await add(added.id, added.identity);
  }
  if (!added.schema) throw new TypeError(ALLOWED);
  if (own) own.recipients.add(String(message.account));
  else keepSwept({ nodes, database, schema: added.schema }, added.location)?.noteInsert();
}

/** @type {(table: Table) => Promise<number>} */
export const unsentAgeMs = async (table) => 1_000 * Number((await runAlone(table, UNSENT_AGE))[0].status);
