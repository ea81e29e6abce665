// OpenAI's SDK calls the gate of docs/paid-api.md while the API, the clients and the nodes fail at random. The API keeps
// its own books, and the export is compared with those. Each call has a customer of its own, and so a line.
//
// The first node never dies. The others stop failing when the file CALM exists.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { gates, listen, require, usage } from "./setup.mjs";

const [express, { OpenAI }] = [require("express"), require("openai")];
const blocks = readFileSync("../docs/paid-api.md", "utf8").matchAll(/```.*\n([^]*?)```/g);
const [handler, gate, setUp] = [...blocks].map(([, code]) => code);
const COST = 4000;
/** The gate waits this long for a settlement before it lets a client go. */
const SETTLE_WAIT_MS = 2000;
const FATES = ["works", "works", "works", "works", "refuses", "dies", "errs", "breaks"];
const below = (number) => Math.floor(Math.random() * number);
const sum = (list, part) => list.reduce((total, element) => total + part(element), 0);
const month = () => new Date().toISOString().slice(0, 7);

/** The API notes each request in its call, with the tokens that the manual says it costs. */
function api(calls) {
  const app = express();
  new Function("app", "express", "customerOf", handler)(app, express, async (id) => ({ id, plan: "pro" }));
  app.get("/v1/models", (_, res) => res.json({ data: [] }));
  app.post("/v1/chat/completions", express.json(), async ({ body, headers }, res) => {
    const [fate, words] = [FATES[below(FATES.length)], 1 + below(3 * COST)];
    const [usage, content] = [{ total_tokens: words + 17 }, "word".repeat(words)];
    const failed = body.stream && fate !== "dies" ? Math.max(COST, words) : COST;
    const request = { fate, tokens: { works: usage.total_tokens, refuses: 0 }[fate] ?? failed };
    calls[headers["onceward-account"]].requests.push(request);
    await sleep(below(300));
    request.endedAt = performance.now();
    if (fate === "refuses") return res.status(500).json({ error: { message: "no" } });
    if (fate === "works" && !body.stream) return res.json({ choices: [{ message: { content } }], usage });
    if (fate === "dies" || !body.stream) return res.socket?.end();
    const send = (data) => res.write(`data: ${JSON.stringify(data)}\n\n`);
    res.type("text/event-stream");
    send({ choices: [{ delta: { content } }] });
    await sleep(50 + below(600));
    if (fate === "breaks") return res.socket?.end();
    send(fate === "errs" ? { error: { message: "overloaded" } } : { choices: [], usage });
    res.end("data: [DONE]\n\n");
  });
  return createServer({ keepAliveTimeout: 0 }, app);
}

async function makeCall(calls) {
  const call = { id: calls.length, node: below(2) && 1 + below(2), leaves: below(5) === 0, requests: [], tries: 0 };
  calls.push(call);
  const options = { baseURL: `${gates[call.node]}/v1`, apiKey: String(call.id) };
  const openai = new OpenAI({ ...options, fetch: (...request) => (call.tries++, fetch(...request)) });
  try {
    await new OpenAI(options).models.list();
    await sleep(below(600));
    const body = { model: "m", messages: [], max_tokens: 64000, stream: below(3) > 0 };
    const signal = call.leaves ? AbortSignal.timeout(50 + below(500)) : undefined;
    const answer = await openai.chat.completions.create(body, { signal });
    if (body.stream) for await (const chunk of answer) call.text = chunk.choices.length > 0;
    call.endedWell = !call.leaves && call.tries === 1 && performance.now() - call.requests[0].endedAt < SETTLE_WAIT_MS;
  } catch (error) {
    call.error = error.message;
  }
}

/** Returns the least and the most that a call may be charged. A node that dies can't tell what it knew last. */
function bounds({ node, endedWell, requests, tries }, owed, ifExpired) {
  if (node === 0 || endedWell) return [sum(requests, owed), sum(requests, owed)];
  const [least, most] = [Math.min, Math.max].map((pick) => sum(requests, (it) => pick(owed(it), ifExpired)));
  return [least, most + (tries - requests.length) * ifExpired];
}

test("the export has what the API's books say", { timeout: 280_000 }, async (t) => {
  const [calls, cwd, months] = [[], dirname(process.env.CALM), new Set([month()])];
  writeFileSync(join(cwd, "gate.yaml"), gate.replaceAll("http://127.0.0.1:8080", await listen(t, api(calls))));
  const env = { ...process.env, ONCEWARD_URL: process.argv[3] };
  const run = (lines) => promisify(execFile)("bash", ["-ec", `onceward() { "$PROGRAM" "$@"; }\n${lines}`], { cwd, env });
  await run(setUp);
  const client = async () => {
    while (!existsSync(process.env.CALM)) await makeCall(calls);
  };
  await Promise.all(Array.from({ length: 30 }, client));
  for (const { id } of calls) while ((await usage("tokens", id)).reserved !== 0) await sleep(100);
  // No answer shows whether a lease that has expired is charged yet.
  await sleep(10_000);

  const rules = { tokens: [(it) => it.tokens, COST], monthly: [(it) => Number(it.fate !== "refuses"), 1] };
  for (const [policy, rule] of Object.entries(rules)) {
    const exports = [...months.add(month())].map((period) => `onceward limit export ${policy} --period ${period} --json`);
    const lines = (await run(exports.join("\n"))).stdout.trim().split("\n").map((line) => JSON.parse(line));
    const wrong = calls.flatMap((call) => {
      const [least, most] = bounds(call, ...rule);
      const charged = sum(lines, (line) => (line.key === String(call.id) ? line.charged : 0));
      return least <= charged && charged <= most ? [] : [JSON.stringify({ charged, least, most, ...call })];
    });
    assert.equal(wrong.length, 0, `${policy}: ${wrong.length} of ${calls.length} calls\n${wrong.slice(0, 9).join("\n")}`);
  }
  assert.deepEqual(new Set(calls.flatMap((call) => call.requests.map(({ fate }) => fate))), new Set(FATES));
  assert.ok(calls.filter((call) => call.endedWell).length >= 10);
});
