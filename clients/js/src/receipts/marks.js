// Marks the events of many receipts as sent in one commit. If a mark is lost, the sweep sends the same event id again.

import { setTimeout } from "#clock";
import { sharesIo } from "#runtime";
import { MARK_SENT } from "./table.js";
import { runAlone } from "./transaction.js";

/** @import { Source } from "./transaction.js" */

/** @typedef {{ names: string[], unsent: string, rest: string | null }} Mark `rest` has the events that are still unsent. */

/** The time between two commits. */
const PAUSE_MS = 100;
/** Further marks are left to the sweep. */
const WAITING_MAX = 1_000;

/** @type {WeakMap<Source, { waiting: Mark[], writing: Promise<unknown> }>} A database is here until it has had a pause without marks. */
const busy = new WeakMap();

/** @type {(database: Source, marks: Mark[]) => Promise<unknown>} */
const write = async (database, marks) => marks.length > 0 && (await runAlone(database, MARK_SENT, [JSON.stringify(marks)]).catch(() => {}));

/** @type {(names: string[], unsent: string, left: unknown[]) => Mark} */
export const markOf = (names, unsent, left) => ({ names, unsent, rest: left.length > 0 ? JSON.stringify(left) : null });

/**
 * Only the first mark after a pause waits for its commit.
 * @param {Source} database
 * @param {Mark} mark
 */
export async function markSent(database, mark) {
  const known = busy.get(database);
  if (known) return void (known.waiting.length < WAITING_MAX && known.waiting.push(mark));
  if (!sharesIo) return void (await write(database, [mark]));
  const waiting = [mark];
  busy.set(database, { waiting, writing: Promise.resolve() });
  const next = async () => {
    if (waiting.length === 0) return void busy.delete(database);
    await flushMarks(database);
    setTimeout(next, PAUSE_MS).unref();
  };
  await next();
}

/** @param {Source} database */
export async function flushMarks(database) {
  const known = busy.get(database);
  if (known) await (known.writing = known.writing.then(() => write(database, known.waiting.splice(0))));
}
