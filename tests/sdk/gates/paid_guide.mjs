// The lines of docs/paid-api.md lead from the first call of OpenAI's SDK to the month's export. The nodes' clocks are
// in January 2032, and CLOCKS names the files with their offsets.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { failure, gates, listen, require } from "./setup.mjs";

const [express, { OpenAI }] = [require("express"), require("openai")];
const LINES_MAX = 39;
const TOKENS = 100_000;
const blocks = [...readFileSync("../docs/paid-api.md", "utf8").matchAll(/```(.*)\n([^]*?)```/g)]
  .filter(([, info]) => info !== "output")
  .map(([, , code]) => code);
const [handler, gate, setUp, client, invoices] = blocks;
const AsyncFunction = (async () => {}).constructor;

/** Returns an API that streams as OpenAI's does. It sends a stream's usage only on request, and after `pause`. */
function api(customers, pause) {
  const app = express();
  new Function("app", "express", "customerOf", handler)(app, express, async (key) => customers.get(key));
  app.get("/health", (_, res) => res.end());
  app.get("/v1/responses/:id", (_, res) => res.json({ output: [], usage: { total_tokens: TOKENS } }));
  app.post("/v1/chat/completions", express.json(), async ({ body }, res) => {
    const usage = { total_tokens: TOKENS };
    if (!body.stream) return res.json({ choices: [], usage });
    const send = (data) => res.write(`data: ${JSON.stringify(data)}\n\n`);
    res.type("text/event-stream");
    send({ choices: [{ delta: { content: "Hello" } }] });
    send({ choices: [{ delta: {}, finish_reason: "stop" }] });
    await pause();
    if (body.stream_options?.include_usage) send({ choices: [], usage });
    res.end("data: [DONE]\n\n");
  });
  return createServer({ keepAliveTimeout: 0 }, app);
}

test("the guide goes from the first call to the month's export", { timeout: 240_000 }, async (t) => {
  assert.ok(blocks.length === 5 && blocks.join("").trim().split("\n").length <= LINES_MAX);
  const ann = { id: "ann", plan: "pro" };
  const customers = new Map([["sk-ann", ann], ["sk-bob", { id: 7, plan: "pro" }]]);
  let paused = Promise.resolve();
  const directory = mkdtempSync(join(tmpdir(), "onceward-guide-"));
  t.after(() => rmSync(directory, { recursive: true }));
  writeFileSync(join(directory, "gate.yaml"), gate.replaceAll("http://127.0.0.1:8080", await listen(t, api(customers, () => paused))));
  const env = { ...process.env, ONCEWARD_URL: process.argv[3] };
  const run = (commands) => promisify(execFile)("bash", ["-ec", `onceward() { "$PROGRAM" "$@"; }\n${commands}`], { cwd: directory, env });
  const { stdout, stderr } = await run(setUp);
  assert.doesNotMatch(stdout + stderr, /warning/);

  let printed = "";
  const output = { stdout: { write: (text) => (printed += text) } };
  await new AsyncFunction("OpenAI", "process", client.replace("http://localhost:4201", gates[0]))(OpenAI, output);
  assert.equal(printed, "Hello");

  // Ann gets a new API key, and leaves as soon as she has the text.
  const openai = (apiKey) => new OpenAI({ baseURL: `${gates[1]}/v1`, apiKey });
  const chat = (apiKey, more) => openai(apiKey).chat.completions.create({ model: "m", messages: [], ...more });
  customers.set("sk-ann-2", ann);
  let resume;
  paused = new Promise((resolve) => (resume = resolve));
  for await (const chunk of await chat("sk-ann-2", { stream: true })) if (chunk.choices[0].finish_reason) break;

  // These cost nothing.
  await openai("sk-ann").responses.retrieve("resp_1");
  await failure(chat("sk-other"), OpenAI.AuthenticationError, { status: 401 });
  await failure(openai("sk-ann").responses.create({ background: true }), OpenAI.BadRequestError, { message: /background/ });
  const statuses = ["/health", "/identify", "/v1/realtime", "/v1/responses"].map(async (path) => (await fetch(gates[2] + path)).status);
  assert.deepEqual(await Promise.all(statuses), [200, 404, 404, 404]);
  resume();
  await chat("sk-bob", { max_tokens: 50 });
  // A rate forgets the plan of a key that is idle.
  const idle = await run("onceward policy set idle --default deny --plan pro=1/s >/dev/null; onceward limit usage ann");
  assert.doesNotMatch(idle.stdout, /denied/);

  const exporting = invoices.replaceAll("2026-01", "2032-01");
  await assert.rejects(run(exporting), /2032-01 is not over/);
  for (const file of process.env.CLOCKS.split(" ")) {
    writeFileSync(`${file}.next`, `+${Number(readFileSync(file, "utf8")) + 13 * 86_400}\n`);
    renameSync(`${file}.next`, file);
  }
  while (!(await run(exporting).catch(() => false))) await sleep(1000);
  const lines = (name) => readFileSync(join(directory, name), "utf8").trim().split("\n").slice(1).sort();
  const [month, day] = ["2032-01-01T00:00:00Z,2032-02-01T00:00:00Z", "2032-01-20T00:00:00Z,2032-01-21T00:00:00Z"];
  assert.deepEqual(lines("requests.csv"), [`7,${month},pro,100000,1,0,0,true,0`, `ann,${month},pro,100000,2,0,0,true,0`]);
  assert.deepEqual(lines("tokens.csv"), [`7,${day},pro,2000000,${TOKENS},0,0,true,0`, `ann,${day},pro,2000000,${2 * TOKENS},0,0,true,0`]);
});
