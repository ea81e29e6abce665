// The options `ca`, `token` and `tokenFile`.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempDisposableSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { Onceward, Unavailable } from "onceward-client";
import { ADMITTED, DEAD, limited, listen, logged, mockNode, NEVER, PATIENT, waitUntil } from "./kit.mjs";

const directory = mkdtempDisposableSync(join(tmpdir(), "onceward-"));
after(directory.remove);

function selfSigned(name) {
  const [key, cert] = ["key", "pem"].map((suffix) => join(directory.path, `${name}.${suffix}`));
  const subject = ["-subj", `/CN=${name}`, "-addext", "subjectAltName=IP:127.0.0.1"];
  execFileSync("openssl", ["req", "-x509", "-newkey", "ed25519", "-nodes", "-keyout", key, "-out", cert, ...subject], { stdio: "pipe" });
  return { key: readFileSync(key), cert: readFileSync(cert) };
}

/** Returns a node's URL, and the Authorization headers that it gets. */
async function recording(t) {
  const seen = [];
  return [(await mockNode(t, () => ADMITTED, (_, { req }) => void seen.push(req.headers.authorization))).url, seen];
}

test("only the client that has the CA trusts the node, and the others don't fail open", async (t) => {
  const lines = logged(t);
  const [own, other] = [selfSigned("own"), selfSigned("other")];
  const server = createServer(own, ({ url }, response) => (url.startsWith("/moved") ? response.writeHead(307, { location: "/" }) : response).end(JSON.stringify(ADMITTED)));
  const url = (await listen(t, server)).replace("http", "https");
  // The first client leaves an open connection behind.
  for (const [ca, expected] of [[own.cert, 200], [undefined, 503], [other.cert, 503], [`${other.cert}${own.cert}`, 200], [[other.cert, own.cert], 200]]) {
    assert.equal(await limited(new Onceward(url, { ca }), PATIENT)(), expected);
  }
  await assert.rejects(fetch(url));
  assert.equal(await limited(new Onceward(`${url}/moved`, { ca: own.cert }), PATIENT)(), 503);
  assert.match(lines.at(-1), /follows no redirect/);
  for (const ca of ["", "ca.pem", own.key, null, String(own.cert).replace(/\n.{8}/, "\n")]) assert.throws(() => new Onceward(url, { ca }), /certificates in PEM/);
  assert.throws(() => new Onceward(url, { ca: own.cert, fetch }), /give the CAs to that fetch/);
  assert.throws(() => new Onceward("localhost:4001", { ca: own.cert }), /https/);
});

test("a function gives the token for each call", async (t) => {
  const [url, seen] = await recording(t);
  const tokens = ["first", Promise.resolve("second\n")];
  const request = limited(new Onceward(url, { token: () => tokens.shift() }), PATIENT);
  assert.deepEqual([await request(), await request(), seen], [200, 200, ["Bearer first", "Bearer second"]]);
});

test("a function that gives no token is no outage, and no message has the token", async (t) => {
  const lines = logged(t);
  const refused = Object.assign(new Error("secret"), { code: "ECONNREFUSED" });
  for (const token of [() => Promise.reject(refused), () => JSON.parse("secret"), () => "secret\r\nx: y", () => "", () => undefined, () => NEVER]) {
    const onceward = new Onceward(DEAD, { token, deadlineMs: 0 });
    assert.equal(await limited(onceward, { timeoutMs: 50 })(), 503);
    await assert.rejects(onceward.request("GET", "/"), (error) => error instanceof Unavailable && !error.message.includes("secret"));
  }
  assert.deepEqual(lines.map((line) => /the function token/.test(line) && !line.includes("secret")), Array(6).fill(true));
});

test("a token file may be replaced, and its last token serves while it is missing", async (t) => {
  const [lines, [url, seen], tokenFile] = [logged(t), await recording(t), join(directory.path, "token")];
  assert.throws(() => new Onceward(url, { tokenFile }), /ENOENT/);
  writeFileSync(tokenFile, "\r\n");
  assert.throws(() => new Onceward(url, { tokenFile }), /tokenFile must contain/);
  writeFileSync(tokenFile, "\ufefffirst\r\n");
  assert.throws(() => new Onceward(url, { tokenFile, token: "other" }), /not both/);
  const request = limited(new Onceward(url, { tokenFile }), PATIENT);
  await request();
  writeFileSync(`${tokenFile}.new`, "second");
  renameSync(`${tokenFile}.new`, tokenFile);
  await waitUntil(async () => (await request()) && seen.at(-1) === "Bearer second");
  rmSync(tokenFile);
  await waitUntil(async () => (await request()) && lines.length > 0);
  assert.deepEqual([...new Set(seen)], ["Bearer first", "Bearer second"]);
  assert.match(lines[0], /the last one stays in use.*ENOENT/);
});
