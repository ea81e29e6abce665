// Every call of the official SDKs of OpenAI and Anthropic goes to the gate of docs/paid-api.md. A call pays its usage,
// is free of tokens, or is refused. The SDKs supply the calls and the shape of their usage. No type says whether a call
// generates, so the lists below do, and a call that they lack must be refused.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempDisposableSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { callsOf } from "./sdk_calls.mjs";
import { gates, listen, require, usage } from "./setup.mjs";

const [express, { OpenAI }, { Anthropic }] = ["express", "openai", "@anthropic-ai/sdk"].map(require);
const blocks = readFileSync("../docs/paid-api.md", "utf8").matchAll(/```.*\n([^]*?)```/g);
const [handler, gate, setUp] = [...blocks].map(([, code]) => code);

/** A name in a list also stands for its twin under `beta`. */
const SDKS = [
  {
    calls: callsOf("openai", "OpenAI"),
    client: (key, options) => new OpenAI({ baseURL: `${gates[0]}/v1`, apiKey: key, adminAPIKey: key, ...options }),
    // With any model, these finish their work before their response ends, and report the model's tokens.
    paid: [
      "chat.completions.create",
      "chat.completions.parse",
      "completions.create",
      "decisions.create",
      "embeddings.create",
      "responses.compact",
      "responses.create",
      "responses.parse",
    ],
    free: ["models.list", "moderations.create", "responses.inputTokens.count", "responses.retrieve"],
  },
  {
    calls: callsOf("@anthropic-ai/sdk", "Anthropic"),
    client: (key, options) => new Anthropic({ baseURL: gates[0], apiKey: null, authToken: key, ...options }),
    paid: ["messages.create", "messages.parse"],
    free: ["messages.countTokens", "models.list"],
  },
];

const listedName = ({ name }) => name.replace(/^beta\./, "");
const tokensOf = (counts) => counts.total_tokens ?? Object.values(counts).reduce((sum, count) => sum + count);

/** Returns an API that answers any request. Each call has a customer of its own, whose id is its place in `calls`. */
function api(calls) {
  const app = express();
  new Function("app", "express", "customerOf", handler)(app, express, async (id) => ({ id, plan: "pro" }));
  app.use(express.json(), ({ body, headers }, res) => {
    const call = calls[headers["onceward-account"]];
    call.hasArrived = true;
    if (!call.isStream) return res.json(call.reports[0] ?? {});
    const events = call.isUsageOptIn && !body.stream_options?.include_usage ? [] : call.reports;
    res.type("text/event-stream").end(events.map((event) => `data: ${JSON.stringify(event)}\n\n`).join(""));
  });
  return createServer({ keepAliveTimeout: 0 }, app);
}

/** Sends a call, and returns what became of it. */
async function outcome(call, id) {
  let status;
  const toGate = async (url, request) => {
    assert.ok(String(url).startsWith(`${gates[0]}/`), `${url} is not the gate`);
    const response = await fetch(url, request);
    await response.clone().arrayBuffer();
    status = response.status;
    return response;
  };
  // The SDKs look for this property to learn whether `fetch` can upload.
  const client = call.sdk.client(String(id), { maxRetries: 0, fetch: Object.assign(toGate, { Response }) });
  try {
    await call.send(client);
  } catch (error) {
    // Once the gate has responded, it doesn't matter whether the SDK can use the response.
    if (!status) return `was not sent: ${error.cause ?? error}`;
  }
  if (!call.hasArrived) return status === 404 || (status === 400 && call.isBackground) ? "is refused" : `gets ${status}`;
  for (;;) {
    const { used, reserved } = await usage("tokens", id);
    if (reserved === 0) return `pays ${used}`;
    await sleep(20);
  }
}

function expected(call) {
  if (call.sdk.free.includes(listedName(call))) return "pays 0";
  if (call.isBackground || !call.sdk.paid.includes(listedName(call))) return "is refused";
  return call.usage ? `pays ${tokensOf(call.usage)}` : "has a usage in its type";
}

test("each call of the SDKs pays its usage, is free of tokens, or is refused", { timeout: 240_000 }, async (t) => {
  for (const { calls, paid, free } of SDKS) {
    const unlisted = new Set(calls.map(listedName));
    assert.deepEqual([...paid, ...free].filter((name) => !unlisted.delete(name)), []);
    assert.ok(unlisted.size > 200 && calls.some((call) => call.isStream), `only ${unlisted.size} other calls were found`);
  }
  const calls = SDKS.flatMap((sdk) => sdk.calls.map((call) => ({ ...call, sdk })));
  assert.ok(calls.some((call) => call.isBackground) && calls.some((call) => call.isUsageOptIn));

  using directory = mkdtempDisposableSync(join(tmpdir(), "onceward-calls-"));
  writeFileSync(join(directory.path, "gate.yaml"), gate.replaceAll("http://127.0.0.1:8080", await listen(t, api(calls))));
  const options = { cwd: directory.path, env: { ...process.env, ONCEWARD_URL: process.argv[3] } };
  await promisify(execFile)("bash", ["-ec", `onceward() { "$PROGRAM" "$@"; }\n${setUp}`], options);

  const wrong = [];
  for (const [id, call] of calls.entries()) {
    const [is, should] = [await outcome(call, id), expected(call)];
    const kind = `${call.isStream ? " as a stream" : ""}${call.isBackground ? " in the background" : ""}`;
    if (is !== should) wrong.push(`${call.name}${kind} ${is}; expected: ${should}`);
  }
  assert.equal(wrong.length, 0, `${wrong.length} of ${calls.length} calls:\n${wrong.join("\n")}`);
});
