// Sends the committed events of a table to the cluster. It takes no lock, and keeps the order of each account's events:
// docs/internals/receipts.md says why.

import { Unavailable } from "../errors.js";
import { callOnKey, refusal } from "../nodes.js";
import { DELETE_SENT, EVENTS_AFTER, EVENTS_OF, PAGE_BYTES, PAGE_ROWS, SET_ASIDE } from "./table.js";
import { runAlone } from "./transaction.js";

/** @import { Nodes } from "../nodes.js" */
/** @import { Table } from "./transaction.js" */

/** @typedef {{ account: string, text: string, isInReceipt?: boolean }} Unsent `text` is a message in JSON. */
/** @typedef {"sent" | "refused" | "failed"} Outcome A message that has failed is to be sent again. */

/**
 * Throws if an event is left that may yet be sent.
 * @param {Table} table
 * @param {{ account?: string, givesWay?: boolean }} [options] With `givesWay`, it stops if another process sends the same events.
 * @returns {Promise<{ published: number, hasGivenWay: boolean }>}
 */
export async function sendEvents(table, { account, givesWay } = {}) {
  let [published, after, hasAdvanced, hasFailed] = [0, "", false, false];
  /** The last rows of the full pages. A page that comes again has rows that are locked, or that can't be sent now. */
  const seen = new Set();
  while (true) {
    const rows = await runAlone(table, account === undefined ? EVENTS_AFTER : EVENTS_OF, [account ?? after]);
    // The text is passed on as it is, because a parser would round large numbers.
    const outcomes = await post(table.nodes, rows.map(({ account, unsent }) => ({ account, text: unsent.slice(1, -1) })));
    const [sent, refused] = ["sent", "refused"].map((outcome) => rows.filter((_, at) => outcomes[at] === outcome).map(({ scope, account, key }) => ({ scope, account, key })));
    const deleted = sent.length > 0 ? Number((await runAlone(table, DELETE_SENT, [JSON.stringify(sent)]))[0].status) : 0;
    if (refused.length > 0) await runAlone(table, SET_ASIDE, [JSON.stringify(refused)]);
    published += sent.length;
    hasFailed ||= outcomes.includes("failed");
    if (givesWay && deleted < sent.length / 2) return { published, hasGivenWay: true };
    const isFull = account === undefined && (rows.length === PAGE_ROWS || Number(rows.at(-1)?.bytes) >= PAGE_BYTES);
    hasAdvanced ||= isFull && seen.size < seen.add(rows[rows.length - 1].key).size;
    if (!isFull && !hasAdvanced) break;
    // A page must begin with an account's oldest event, so the rest of this page's last account waits for the next pass.
    [after, hasAdvanced] = isFull ? [rows[rows.length - 1].account, hasAdvanced] : ["", false];
  }
  if (hasFailed) throw new Unavailable("the cluster has not taken all events");
  return { published, hasGivenWay: false };
}

/**
 * Publishes messages in their order, and logs those that the cluster refuses.
 * @param {Nodes} nodes
 * @param {Unsent[]} messages
 * @returns {Promise<Outcome[]>}
 */
export async function post(nodes, messages) {
  if (messages.length === 0) return [];
  const entries = messages.map(({ account, text }) => `{"account":${JSON.stringify(account)},${text.slice(1)}`);
  const response = await nodes.request(Object.assign(callOnKey("/v1/messages", {}, messages[0].account), { body: `{"messages":[${entries.join(",")}]}` }));
  if (response.status === 200) return messages.map((message, at) => outcomeOf(message, response.json.results?.[at]));
  if (response.status === 404) throw new Error("the nodes lack /v1/messages: upgrade them");
  if (response.status !== 400 && response.status !== 413) throw refusal(response);
  if (messages.length === 1) return [outcomeOf(messages[0], { status: response.status, detail: refusal(response).message })];
  const first = await post(nodes, messages.slice(0, messages.length >> 1));
  const rest = messages.slice(first.length);
  return [...first, ...(first.includes("failed") ? rest.map(() => /** @type {const} */ ("failed")) : await post(nodes, rest))];
}

/** @type {(message: Unsent, result: any) => Outcome} */
function outcomeOf({ account, text, isInReceipt }, { status, detail }) {
  // In a receipt, the id is random. After a 409, the message is published, with its numbers written differently.
  if (status === 202 || (status === 409 && isInReceipt)) return "sent";
  if (status >= 500 || status === 429) return "failed";
  console.error(`onceward: the event ${/"eventId": ?"([\w.-]+)"/.exec(text)?.[1]} of the account ${JSON.stringify(account)} is not published: ${detail}`);
  return "refused";
}
