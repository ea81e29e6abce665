// Sends OpenAI's official SDK through a gate, to a mock of OpenAI's API. See setup.mjs for the arguments.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";

import { check, failure, gates, json, limit, require, upstream } from "./setup.mjs";

const { OpenAI } = require("openai");

const WORDS = ["Once ", "is ", "enough", ", naïvely ", "speaking."];

/** Returns a client that counts its requests, retries included, in `attempts`. */
function client(url, options = {}) {
  const counting = (...request) => {
    openai.attempts++;
    return fetch(...request);
  };
  const openai = new OpenAI({ baseURL: `${url}/v1`, apiKey: "sk-ann", fetch: counting, ...options });
  openai.attempts = 0;
  return openai;
}

/** A client can name any model, so a gate accepts a limit by model only beside one by address. */
const byModel = async (burst) => [await limit("{account}:{body.model}", burst), await limit("{client}", 100)];

function gate({ limits = [], account = "{header.authorization|credential|hash}" } = {}) {
  return { account, routes: [{ path: "/v1/chat/completions", limits, idempotency: { on_lease_expiry: "hold" } }] };
}

/** The model follows the prompt in the body, so a gate finds it only if it reads to the end. */
function ask(openai, { key, prompt = "Hello", model = "small", stream } = {}) {
  const body = { messages: [{ role: "user", content: prompt }], model, stream };
  return openai.chat.completions.create(body, { headers: { "Idempotency-Key": key } });
}

function complete(request, response) {
  const { model, messages } = JSON.parse(request.body);
  json(response, 200, { model, choices: [{ message: { content: `${messages[0].content.length} characters` } }] });
}

/** Starts an upstream whose responses the case writes. Returns its requests, and a function that starts a stream. */
async function streamingUpstream(t, limits) {
  const calls = new EventEmitter();
  const { requests } = await upstream(t, gate({ limits }), (_, response) => calls.emit("call", response));
  async function open(key) {
    const called = once(calls, "call").then(([response]) => {
      response.writeHead(200, { "content-type": "text/event-stream; charset=utf-8" }).flushHeaders();
      return response;
    });
    const [response, stream] = await Promise.all([called, ask(client(gates[0], { maxRetries: 0 }), { key, stream: true })]);
    const chunks = stream[Symbol.asyncIterator]();
    const send = (content) => response.write(`data: ${JSON.stringify({ choices: [{ delta: { content } }] })}\n\n`);
    // The upstream sends nothing more until the client has this chunk, so a gate that holds it back never gets further.
    const relay = async (content) => {
      send(content);
      assert.equal((await chunks.next()).value.choices[0].delta.content, content);
    };
    return { response, chunks, send, relay, end: () => response.end("data: [DONE]\n\n") };
  }
  return { requests, open };
}

async function assertReplayed(key, words) {
  const { data, response } = await ask(client(gates[1]), { key, stream: true }).withResponse();
  const received = [];
  for await (const chunk of data) received.push(chunk.choices[0].delta.content);
  assert.deepEqual(received, words);
  assert.equal(response.headers.get("idempotent-replayed"), "true");
  assert.equal(response.headers.get("content-type"), "text/event-stream; charset=utf-8");
}

/** The SDK retries a 409 unless the response tells it not to. */
async function assertFinalConflict(key, code, message) {
  const expected = { code, message, type: "idempotency_error" };
  const retry = (openai) => failure(ask(openai, { key, stream: true }), OpenAI.ConflictError, expected);
  // The first retry may still find the key in progress.
  await retry(client(gates[1]));
  const openai = client(gates[2]);
  await retry(openai);
  assert.equal(openai.attempts, 1);
}

await check("each model has its own limit, however long the prompt is", async (t) => {
  const { requests } = await upstream(t, gate({ limits: await byModel(2) }), complete);
  const clients = gates.map((url) => client(url, { maxRetries: 0 }));
  for (const [model, length] of [["small", 100_000], ["large", 1_000_000]]) {
    const prompt = "a".repeat(length);
    for (const [index, key] of [undefined, `long-${model}`].entries()) {
      const { data, response } = await ask(clients[index], { key, model, prompt }).withResponse();
      assert.deepEqual([data.model, data.choices[0].message.content], [model, `${length} characters`]);
      assert.equal(response.headers.get("ratelimit-remaining"), String(1 - index));
    }
    const expected = { type: "rate_limit_error", code: "rate_limited", message: /^429 .*ask again in/ };
    const error = await failure(ask(clients[2], { model, prompt }), OpenAI.RateLimitError, expected);
    assert.equal(error.headers.get("x-should-retry"), "false");
  }
  // Without that header, a client with the default retries would sleep for the hour that Retry-After names.
  const openai = client(gates[0]);
  await failure(ask(openai), OpenAI.RateLimitError, { code: "rate_limited" });
  assert.deepEqual([openai.attempts, requests.length], [1, 4]);
});

await check("the API's own 429 frees the key, so the SDK's retry succeeds", async (t) => {
  const { requests } = await upstream(t, gate(), (request, response, number) => {
    if (number > 1) return complete(request, response);
    json(response, 429, { error: { code: "rate_limit_exceeded", message: "Slow down." } }, { "retry-after-ms": "1" });
  });
  assert.equal((await ask(client(gates[0]), { key: "busy" })).choices[0].message.content, "5 characters");
  assert.equal(requests.length, 2);
});

await check("the gate's errors have the SDK's classes, with a message, a code and a request id", async (t) => {
  const { server, requests } = await upstream(t, gate({ account: "{header.openai-project|hash}" }), complete);
  const openai = client(gates[0], { project: "proj_1", maxRetries: 0 });
  const refused = (call, kind, type, code, message) => failure(call, kind, { type, code, message, requestID: /./ });
  await ask(openai, { key: "reused" });

  const anonymous = ask(client(gates[0], { project: null }), { key: "anonymous" });
  await refused(anonymous, OpenAI.AuthenticationError, "authentication_error", "unauthorized", /who calls/);
  const reused = ask(openai, { key: "reused", prompt: "Goodbye" });
  await refused(reused, OpenAI.UnprocessableEntityError, "idempotency_error", "fingerprint_mismatch", /already used/);
  const overlong = ask(openai, { key: "k".repeat(1000) });
  await refused(overlong, OpenAI.BadRequestError, "invalid_request_error", "invalid_request", /Idempotency-Key/);
  await refused(openai.models.list(), OpenAI.NotFoundError, "invalid_request_error", "not_found", /no route/);
  assert.equal(requests.length, 1);

  server.close();
  await refused(ask(openai, { key: "down" }), OpenAI.InternalServerError, "api_error", "unavailable", /not applied/);
});

for (const key of [undefined, "stream"]) {
  await check(`a stream ${key ? "with" : "without"} a key arrives chunk by chunk`, async (t) => {
    const { requests, open } = await streamingUpstream(t, await byModel(10));
    const { chunks, relay, end } = await open(key);
    for (const word of WORDS) await relay(word);
    end();
    assert.ok((await chunks.next()).done);
    if (key) await assertReplayed(key, WORDS);
    assert.equal(requests.length, 1);
  });
}

await check("a client that leaves a stream gets all of it with its retry", async (t) => {
  const { requests, open } = await streamingUpstream(t);
  const { chunks, send, relay, end } = await open("left");
  await relay(WORDS[0]);
  await chunks.return();
  // A request through the same node gives it time to notice that the client is gone.
  await failure(ask(client(gates[0]), { key: "left", prompt: "Goodbye" }), OpenAI.UnprocessableEntityError, { status: 422 });
  WORDS.slice(1).forEach(send);
  end();
  await assertReplayed("left", WORDS);
  assert.equal(requests.length, 1);
});

await check("a stream that breaks off is an error for the client, and is neither replayed nor repeated", async (t) => {
  const { requests, open } = await streamingUpstream(t);
  const { response, chunks, relay } = await open("broken");
  await relay(WORDS[0]);
  response.destroy();
  await assert.rejects(chunks.next());
  await assertFinalConflict("broken", "indeterminate", /may or may not/);
  assert.equal(requests.length, 1);
});

await check("a stream that is too long to keep arrives whole, and its retry is told so", async (t) => {
  const { requests, open } = await streamingUpstream(t);
  const { chunks, relay, end } = await open("long");
  for (const word of WORDS) await relay(word.padEnd(100_000));
  end();
  assert.ok((await chunks.next()).done);
  await assertFinalConflict("long", "answer_not_kept", /too large/);
  assert.equal(requests.length, 1);
});
