// The lines of docs/receiving.md put the page's own Stripe handler behind a gate.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";

import { check, gates, listen, require } from "./setup.mjs";

const LINES_MAX = 15;
const page = readFileSync("../docs/receiving.md", "utf8").split("## Providers")[0];
const blocks = (info) => [...page.matchAll(new RegExp(`\`\`\`${info}\n(.*?)\`\`\``, "gs"))].map(([, code]) => code);

check("an unchanged Stripe handler gets the guide's event once", async (t) => {
  const [[handler], [gate], [setUp, tryIt]] = [blocks("js"), blocks("json gate.json"), blocks("sh")];
  assert.ok((gate + setUp).trim().split("\n").length <= LINES_MAX);
  const [express, stripe, events] = [require("express"), require("stripe")("sk_test_unused"), []];
  const [app, secret] = [express(), JSON.parse(gate).routes[0].receive.secrets[0]];
  let handled;
  const first = new Promise((resolve) => (handled = resolve));
  const fulfil = (event) => handled(events.push(event.id));
  new Function("app", "express", "stripe", "secret", "fulfil", handler)(app, express, stripe, secret, fulfil);

  const directory = mkdtempSync(join(tmpdir(), "onceward-guide-"));
  t.after(() => rmSync(directory, { recursive: true }));
  writeFileSync(join(directory, "gate.json"), gate.replace("http://127.0.0.1:8080", await listen(t, createServer(app))));
  const run = (commands) => {
    const script = `onceward() { "$PROGRAM" "$@"; }\n${commands.replace(/localhost:420(\d)/g, (_, node) => gates[node - 1])}`;
    return promisify(execFile)("bash", ["-ec", script], { cwd: directory, env: { ...process.env, ONCEWARD_URL: process.argv[3] } });
  };
  await run("onceward gate delete api --force || true");
  const { stdout } = await run(setUp + tryIt);
  assert.deepEqual(stdout.match(/onceward-duplicate: \w+/g), ["onceward-duplicate: false", "onceward-duplicate: true"]);
  assert.match(stdout, /evt_1 +invoice\.paid +\S+ +1 /);
  await first;
  assert.deepEqual(events, ["evt_1"]);
});
