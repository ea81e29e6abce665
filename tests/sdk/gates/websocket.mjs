// Opens WebSockets through a gate, with the package `ws` and with Chromium. See setup.mjs for the arguments.

import assert from "node:assert/strict";
import { once } from "node:events";
import { json as readJson } from "node:stream/consumers";

import { browser } from "../browser.mjs";
import { check, emptyPage, gates, limit, require, upstream } from "./setup.mjs";

const { WebSocket, WebSocketServer } = require("ws");

const address = (gate, user = "ann") => `${gate.replace("http", "ws")}/chat?user=${user}`;

/**
 * Starts an upstream that greets each client, echoes its messages, and closes when it gets "leave". It never answers a
 * plain request. Returns its connections, each with the promise `closed` of a code and a reason.
 */
async function chat(t, route) {
  const { server } = await upstream(t, { routes: [{ path: "/chat", ...route }] }, () => {});
  const connections = [];
  const handleProtocols = (offered) => offered.has("chat.v2") && "chat.v2";
  const verifyClient = ({ req }, verdict) => verdict(!req.url.endsWith("banned"), 403, '{"banned": true}');
  new WebSocketServer({ server, handleProtocols, verifyClient, perMessageDeflate: true }).on("connection", (socket) => {
    socket.closed = once(socket, "close").then(([code, reason]) => [code, reason.toString()]);
    connections.push(socket);
    socket.on("message", (data, binary) => {
      if (!binary && data.toString() === "leave") socket.close(4002, "the server leaves");
      else socket.send(data, { binary });
    });
    socket.send("welcome");
  });
  return connections;
}

/**
 * Exchanges messages, lets `closer` close the connection, and reports what happened. This function also runs in
 * Chromium, so it uses only the standard interface and nothing else from this file.
 */
async function converse({ url, closer, Socket = globalThis.WebSocket }) {
  const socket = new Socket(url, ["chat.v1", "chat.v2"]);
  socket.binaryType = "arraybuffer";
  socket.onerror = () => {};
  const closed = new Promise((resolve) => (socket.onclose = ({ code, reason }) => resolve([code, reason])));
  const message = () => new Promise((resolve) => (socket.onmessage = ({ data }) => resolve(data)));
  const next = () => Promise.race([message(), closed.then(() => null)]);
  const echo = (data) => {
    socket.send(data);
    return next();
  };
  const greeting = await next();
  if (greeting === null) return { closed: await closed };

  const text = await echo("Grüße 🙂");
  const binary = [...new Uint8Array(await echo(new Uint8Array([0, 255, 13, 10])))];
  // Random bytes stay larger than `gates.max_body_bytes` when they are compressed.
  const large = new Uint8Array(3_000_000).map(() => Math.random() * 256);
  const echoed = new Uint8Array(await echo(large));
  const isLargeIntact = echoed.length === large.length && echoed.every((byte, index) => byte === large[index]);
  const { protocol, extensions } = socket;
  if (closer === "client") socket.close(4001, "the client leaves");
  else socket.send("leave");
  return { protocol, extension: extensions.split(";")[0], greeting, text, binary, isLargeIntact, closed: await closed };
}

/** Resolves to the handshake's response, with the `socket` once it is greeted, or with the `body` of a refusal. */
function handshake(t, url) {
  const socket = new WebSocket(url);
  t.after(() => socket.terminate());
  return new Promise((resolve, reject) => {
    socket.on("error", reject);
    socket.on("upgrade", ({ statusCode, headers }) => socket.once("message", () => resolve({ statusCode, headers, socket })));
    socket.on("unexpected-response", (_, response) => {
      readJson(response).then((body) => resolve({ statusCode: response.statusCode, headers: response.headers, body }), reject);
    });
  });
}

async function inChromium(t) {
  const page = await emptyPage(t, browser);
  return (options) => page.evaluate(converse, options);
}

const inNode = () => (options) => converse({ ...options, Socket: WebSocket });

try {
  for (const [name, start] of [["ws", inNode], ["Chromium", inChromium]]) {
    await check(`${name} exchanges messages and close codes, and only its handshakes count`, async (t) => {
      const connections = await chat(t, { limits: [await limit("{client}", 2)] });
      const run = await start(t);
      const exchanged = {
        protocol: "chat.v2",
        extension: "permessage-deflate",
        greeting: "welcome",
        text: "Grüße 🙂",
        binary: [0, 255, 13, 10],
        isLargeIntact: true,
      };
      for (const [index, [closer, code]] of [["client", 4001], ["server", 4002]].entries()) {
        const closed = [code, `the ${closer} leaves`];
        assert.deepEqual(await run({ url: address(gates[index]), closer }), { ...exchanged, closed });
        assert.equal((await connections[index].closed)[0], code);
      }
      // The standard interface doesn't tell why a handshake failed.
      assert.deepEqual(await run({ url: address(gates[2]) }), { closed: [1006, ""] });
      assert.equal(connections.length, 2);
    });
  }
} finally {
  await browser.close();
}

await check("a handshake gets the API's own refusal, the limit's headers, or the gate's 429", async (t) => {
  const connections = await chat(t, { limits: [await limit("{client}", 2)] });
  const banned = await handshake(t, address(gates[2], "banned"));
  assert.deepEqual([banned.statusCode, banned.body], [403, { banned: true }]);
  const accepted = await handshake(t, address(gates[0]));
  assert.deepEqual([accepted.statusCode, accepted.headers["ratelimit-remaining"]], [101, "0"]);
  const limited = await handshake(t, address(gates[1]));
  assert.deepEqual([limited.statusCode, limited.body.code], [429, "rate_limited"]);
  assert.ok(Number(limited.headers["retry-after"]) > 0);
  assert.equal(connections.length, 1);
});

await check("if one side drops the connection, the other side learns of it", async (t) => {
  const connections = await chat(t, { exempt: true });
  (await handshake(t, address(gates[0]))).socket.terminate();
  assert.deepEqual(await connections[0].closed, [1006, ""]);
  const { socket } = await handshake(t, address(gates[0]));
  connections[1].terminate();
  assert.equal((await once(socket, "close"))[0], 1006);
});

await check("a connection may be idle for longer than the route's timeout", async (t) => {
  await chat(t, { exempt: true, timeout_ms: 500 });
  let opened;
  // On a busy machine, the handshake itself may take longer than the timeout.
  do opened = await handshake(t, address(gates[0]));
  while (opened.statusCode === 504);
  const { socket } = opened;
  const outcome = Promise.race([once(socket, "message"), once(socket, "close")]);
  // Each 504 proves that the timeout has passed once more on this node.
  for (let times = 0; times < 2; times++) assert.equal((await fetch(`${gates[0]}/chat`)).status, 504);
  socket.send("still here");
  assert.equal(String((await outcome)[0]), "still here");
});
