// Sweeps the tables of this process's receipts in the background, one after the other.
//
// A function `database` may lead each tenant to another table, by the asynchronous context of its request. So each receipt
// reports its table, and the sweep calls the function in that receipt's context.

import { clearTimeout, performance, setTimeout } from "#clock";
import { inThisContext, sharesIo, variable } from "#runtime";
import { shared } from "../copies.js";
import { Unavailable } from "../errors.js";
import { rareLog } from "../log.js";
import { hasEnded, Sender } from "./sender.js";
import { sweep } from "./sweep.js";
import { LOCATE } from "./table.js";
import { runAlone } from "./transaction.js";

/** @import { Nodes } from "../nodes.js" */
/** @import { Table } from "./transaction.js" */

/** @typedef {{ sender: Sender, dueAt: number, isRunning: boolean, location?: string }} Job */

const SWEEP_EVERY_MS = 60_000;
/** How often due jobs are looked for. */
const TICK_MS = 1_000;
/** The next table waits this long for a sweep whose database hangs. */
const WAIT_MAX_MS = 10_000;
/** Beyond this, the table that was used least recently is left until its next receipt. */
const JOBS_MAX = 1_000;
/** Lambda, Vercel, Cloud Run and Azure Functions may freeze a process once it has responded. */
export const IS_SERVERLESS = ["AWS_LAMBDA_FUNCTION_NAME", "VERCEL", "K_SERVICE", "FUNCTIONS_WORKER_RUNTIME"].some(variable);

/** @type {{ jobs: Map<unknown, Job>, isLooping: boolean, hasFake: boolean }} The jobs are in the order of their last use. */
const sweeper = shared("sweeper", { jobs: new Map(), isLooping: false, hasFake: false });
const { jobs } = sweeper;
const logFailure = rareLog("warn");

/**
 * Sweeps a table soon, and then every minute. A sweep leaves a connection in the pool, which keeps a script alive that
 * only imports the app. So middleware doesn't call this at setup.
 * @param {Table} table
 * @param {string} [location] What `LOCATE` returns. Only a receipt or an event knows it. A request may have no tenant, and so no table.
 * @returns {Sender | undefined} There is none where nothing may outlive a request, or the cluster is a fake.
 */
export function keepSwept({ nodes, database, schema }, location) {
  if (!sharesIo || (sweeper.hasFake && nodes.hasOwnFetch)) return undefined;
  const name = location === undefined ? database : `${nodes.all[0].url} ${location}`;
  const table = { nodes, database: typeof database === "function" ? inThisContext(database) : database, schema };
  const known = jobs.get(name);
  // The sender of a pool that has ended has stopped for good.
  const job = known && !hasEnded(known.sender.table) ? known : { sender: new Sender(table), dueAt: 0, isRunning: false, location };
  job.sender.table = table;
  jobs.delete(name);
  jobs.set(name, job);
  if (jobs.size > JOBS_MAX) jobs.delete(jobs.keys().next().value);
  if (!sweeper.isLooping) void loop();
  return job.sender;
}

/** A fake cluster would swallow real events. Tests may wrap its `fetch`, so no client with that option sweeps from here on. */
export function noteFake() {
  sweeper.hasFake = true;
}

/**
 * Ends a client's sweeps. A later receipt or event starts them again.
 * @param {Nodes} nodes
 * @returns {Promise<unknown>[]} What is still being sent.
 */
export function stopSweeping(nodes) {
  return [...jobs].flatMap(([name, { sender }]) => (sender.table.nodes === nodes && jobs.delete(name) && sender.close()) || []);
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
  const { sender: { table }, location } = job;
  if (hasEnded(table)) return void jobs.delete(name);
  const isStopped = () => jobs.get(name) !== job;
  job.isRunning = true;
  try {
    if (location !== undefined) return void (await sweep(table, isStopped));
    const [found] = await runAlone(table, LOCATE);
    if (isStopped()) return;
    jobs.delete(name);
    keepSwept(table, found.location);
  } catch (error) {
    if (error instanceof Unavailable && !isStopped()) job.sender.noteCommit();
    if (location !== undefined && !isStopped()) logFailure(`the receipts were not swept, which is tried again in a minute: ${error}`);
  } finally {
    [job.isRunning, job.dueAt] = [false, performance.now() + SWEEP_EVERY_MS];
  }
}
