// Sweeps the tables of this process's receipts in the background, one after the other.
//
// A function `database` may lead each tenant to another table, by the asynchronous context of its request. So each receipt
// reports its table, and the sweep calls the function in that receipt's context.

import { clearTimeout, performance, setTimeout } from "#clock";
import { inThisContext, sharesIo } from "#runtime";
import { shared } from "../copies.js";
import { rareLog } from "../log.js";
import { sweep } from "./sweep.js";
import { LOCATE } from "./table.js";
import { runAlone } from "./transaction.js";

/** @import { Nodes } from "../nodes.js" */
/** @import { Source } from "./transaction.js" */

/** @typedef {{ nodes: Nodes, database: Source, dueAt: number, isRunning: boolean, table?: string }} Job */

const SWEEP_EVERY_MS = 60_000;
/** How often due jobs are looked for. */
const TICK_MS = 1_000;
/** The next table waits this long for a sweep whose database hangs. */
const WAIT_MAX_MS = 10_000;
/** Beyond this, the table that was used least recently is left until its next receipt. */
const JOBS_MAX = 1_000;

/** @type {{ jobs: Map<unknown, Job>, isLooping: boolean, hasFake: boolean }} The jobs are in the order of their last use. */
const sweeper = shared("sweeper", { jobs: new Map(), isLooping: false, hasFake: false });
const { jobs } = sweeper;
const logFailure = rareLog("warn");

/**
 * Sweeps a table soon, and then every minute. Don't call it at setup: the connection that a sweep leaves in the pool
 * would keep a script alive that only imports the app.
 * @param {Nodes} nodes
 * @param {Source} database
 * @param {string} [table] What `LOCATE` returns. Only a receipt knows it. Another request may have no tenant, and so no table.
 */
export function keepSwept(nodes, database, table) {
  if (!sharesIo || (sweeper.hasFake && nodes.hasOwnFetch)) return;
  const name = table === undefined ? database : `${nodes.all[0].url} ${table}`;
  const job = jobs.get(name) ?? { nodes, database, dueAt: 0, isRunning: false, table };
  jobs.delete(name);
  jobs.set(name, Object.assign(job, { nodes, database: typeof database === "function" ? inThisContext(database) : database }));
  if (jobs.size > JOBS_MAX) jobs.delete(jobs.keys().next().value);
  if (!sweeper.isLooping) void loop();
}

/** A fake cluster would swallow real events. Tests may wrap its `fetch`, so no client with that option sweeps from here on. */
export function noteFake() {
  sweeper.hasFake = true;
}

/** @param {Nodes} nodes Its sweeps end. A later receipt starts them again. */
export function stopSweeping(nodes) {
  for (const [name, job] of jobs) if (job.nodes === nodes) jobs.delete(name);
}

async function loop() {
  sweeper.isLooping = true;
  while (jobs.size > 0) {
    await new Promise((resolve) => setTimeout(resolve, TICK_MS).unref());
    for (const [name, job] of [...jobs]) {
      if (job.isRunning || job.dueAt > performance.now() || jobs.get(name) !== job) continue;
      await new Promise((resolve) => {
        const timer = setTimeout(resolve, WAIT_MAX_MS).unref();
        void run(name, job).then(() => resolve(clearTimeout(timer)));
      });
    }
  }
  sweeper.isLooping = false;
}

/**
 * @param {unknown} name
 * @param {Job} job
 * @returns {Promise<void>} It never rejects.
 */
async function run(name, job) {
  const { nodes, database, table } = job;
  if (Reflect.get(database, "ending")) return void jobs.delete(name);
  const isStopped = () => jobs.get(name) !== job;
  job.isRunning = true;
  try {
    if (table !== undefined) return void (await sweep(nodes, database, isStopped));
    const [{ location }] = await runAlone(database, LOCATE);
    if (isStopped()) return;
    jobs.delete(name);
    keepSwept(nodes, database, location);
  } catch (error) {
    if (table !== undefined && !isStopped()) logFailure(`the receipts were not swept, which is tried again in a minute: ${error}`);
  } finally {
    [job.isRunning, job.dueAt] = [false, performance.now() + SWEEP_EVERY_MS];
  }
}
