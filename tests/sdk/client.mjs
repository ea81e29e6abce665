// Packs clients/js as its registry wants it, and uses it with a cluster.
//
// client.mjs PACKAGES URL [URL ...]: the directory with the packages of package.json, and the URLs of the nodes. It runs the code
// of the package's README. The exit status is 0 if that does what the README says.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";

const [packages, ...urls] = process.argv.slice(2);
const source = fileURLToPath(new URL("../../clients/js", import.meta.url));
const directory = mkdtempSync(join(tmpdir(), "onceward-client-"));

function install() {
  const into = join(directory, "node_modules", "onceward-client");
  mkdirSync(into, { recursive: true });
  const packed = execFileSync("npm", ["pack", "--silent", "--pack-destination", directory], { cwd: source, encoding: "utf8" });
  execFileSync("tar", ["--extract", "--strip-components=1", "--directory", into, "--file", join(directory, packed.trim())]);
}

/** What a program prints that uses the installed package. */
function printed(code) {
  const file = join(directory, "readme.mjs");
  writeFileSync(file, code);
  return execFileSync(process.execPath, [file], { encoding: "utf8" }).trim().split("\n");
}

async function theReadmeIsTrue() {
  const [first, ...others] = [...readFileSync(join(source, "README.md"), "utf8").matchAll(/```js\n(.*?)```/gs)].map(([, code]) => code);
  assert.ok(first.trim().split("\n").length <= 10, "ten lines that show it");
  const said = printed(first.replace(/\["http.*?\]/, JSON.stringify(urls)));
  assert.deepEqual(said.slice(0, 2), ["welcome", "welcome"]);
  assert.match(said[2], /^come back in \d+ ms$/);
  assert.deepEqual(said.slice(3), ["{ paid: true }"]);
  assert.deepEqual(printed(others.at(-1)), [""]);
}

/** The types of this package and those of the API fit together, and a wrong name is found. */
function theTypesAreTrue() {
  const run = (program, ...options) =>
    execFileSync(process.execPath, [join(packages, "node_modules", program), ...options], { cwd: directory, stdio: "pipe" });
  run("openapi-typescript/bin/cli.js", `${urls[0]}/openapi.json`, "--output", "api.d.ts");
  const [, code] = readFileSync(join(source, "README.md"), "utf8").match(/```ts\n(.*?)```/s);
  const check = (text) => {
    writeFileSync(join(directory, "types.mts"), text);
    run("@typescript/native/bin/tsc", "--noEmit", "--strict", "--module", "nodenext", "--target", "es2022", "types.mts");
  };
  check(code);
  assert.throws(() => check(code.replace("burst:", "bursts:")), /types.mts|Command failed/);
}

async function anyApiIsCalledOnce({ fetchOnce }) {
  const keys = [];
  const answers = [503, 409, undefined, 201];
  const server = createServer((request, response) => {
    keys.push(request.headers["idempotency-key"]);
    const status = answers[keys.length - 1];
    if (status === undefined) return request.socket.destroy();
    response.writeHead(status).end();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const answer = await fetchOnce(`http://127.0.0.1:${server.address().port}/payments`, { method: "POST" });
  assert.deepEqual([answer.status, keys.length, new Set(keys).size], [201, 4, 1]);
  server.close();
  server.closeAllConnections();
}

async function ofManyOneWorks({ Onceward, Refused }) {
  // The first node doesn't exist.
  const onceward = new Onceward(["http://127.0.0.1:1", ...urls]);
  let count = 0;
  const all = Array.from({ length: 8 }, () => onceward.once("bob", "order-1", () => ++count, { fingerprint: "1" }));
  assert.deepEqual([await Promise.all(all), count], [Array(8).fill(1), 1]);
  const fails = () => Promise.reject(new Error("nobody knows"));
  await assert.rejects(onceward.once("bob", "order-2", fails, { leaseMs: 1_000 }), /nobody knows/);
  const told = (error) => error instanceof Refused && error.code === "indeterminate";
  await assert.rejects(onceward.once("bob", "order-2", () => 2, { leaseMs: 1_000 }), told);
}

async function goesToLeaders({ Onceward }) {
  const detours = [];
  const noting = async (...request) => {
    const answer = await fetch(...request);
    detours.push(answer.headers.has("onceward-leader"));
    return answer;
  };
  const onceward = new Onceward(urls, { fetch: noting });
  for (let n = 0; n < 36; n++) await onceward.check("api", `key-${n % 12}`);
  assert.ok(detours.slice(0, 12).includes(true) && !detours.slice(24).includes(true), String(detours));
  // Without a guess, two of three new keys would take a detour.
  for (const policy of ["api", "1.5 per 2 weeks", "1000/minute"]) {
    for (let n = 0; n < 800; n++) await onceward.check(policy, n.toString(36) + "ü".repeat([0, 3, n % 50][n % 3]));
    assert.ok(detours.slice(-200).filter(Boolean).length < 30, `${policy}: ${detours.slice(-200)}`);
  }
}

try {
  install();
  await theReadmeIsTrue();
  theTypesAreTrue();
  const client = await import(pathToFileURL(join(directory, "node_modules/onceward-client/index.js")));
  await anyApiIsCalledOnce(client);
  await ofManyOneWorks(client);
  await goesToLeaders(client);
} finally {
  rmSync(directory, { recursive: true });
}
