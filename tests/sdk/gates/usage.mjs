// The official SDKs of OpenAI and Anthropic stream through a gate that reserves tokens, and settles what each call has
// used. See setup.mjs for the arguments.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { check, gates, json, quota, require, upstream, usage } from "./setup.mjs";

const { OpenAI } = require("openai");
const { Anthropic } = require("@anthropic-ai/sdk");

const ESTIMATE = 1000;
const messages = (number) => [{ role: "user", content: String(number) }];

/** Each API has a call of its SDK, the events before its end if `input` tokens are known early, and the last events. */
const APIS = {
  chat: {
    settle: "openai",
    call: (url, number, stream) =>
      openai(url).chat.completions.create({ model: "m", messages: messages(number), stream, stream_options: { include_usage: true } }),
    first: (input) => [{ choices: [{ delta: { content: "Hi" }, finish_reason: null }], usage: input ? { total_tokens: input } : null }],
    last: (total) => [{ choices: [], usage: { total_tokens: total } }, "[DONE]"],
    whole: (total) => ({ choices: [], usage: { total_tokens: total } }),
  },
  responses: {
    settle: "openai",
    call: (url, number, stream) => openai(url).responses.create({ model: "m", input: messages(number), stream }),
    first: () => [{ type: "response.created", response: { usage: null } }],
    last: (total) => [{ type: "response.completed", response: { output: [], usage: { total_tokens: total } } }],
    whole: (total) => ({ output: [], usage: { total_tokens: total } }),
  },
  messages: {
    settle: "anthropic",
    call: (url, number, stream) =>
      new Anthropic({ baseURL: url, apiKey: "ann", maxRetries: 0 }).messages.create({ model: "m", max_tokens: 9, messages: messages(number), stream }),
    first: (input = 5000) => [{ type: "message_start", message: { usage: { input_tokens: input, output_tokens: 0 } } }],
    last: (total) => [
      { type: "message_delta", usage: { input_tokens: 1, cache_read_input_tokens: 2, cache_creation_input_tokens: 3, output_tokens: total - 6 } },
      { type: "message_stop" },
    ],
    whole: (total) => ({ type: "message", usage: { input_tokens: 1, output_tokens: total - 1 } }),
  },
};

const openai = (url) => new OpenAI({ baseURL: `${url}/v1`, apiKey: "ann", maxRetries: 0 });

function send(response, events) {
  for (const event of events) {
    const text = `${event.type ? `event: ${event.type}\n` : ""}data: ${event === "[DONE]" ? event : JSON.stringify(event)}\n\n`;
    for (const piece of text.match(/[^]{1,11}/g)) response.write(piece);
  }
}

/** Starts an API behind a quota. `respond` gets the number of the call, the response, and the request's JSON. */
async function paid(t, api, budget, respond) {
  const policy = await quota(budget);
  const limits = [{ policy, key: "ann", cost: ESTIMATE, settle: api.settle }];
  await upstream(t, { routes: [{ path: "/**", limits }] }, (request, response) => {
    const body = JSON.parse(request.body);
    if (body.stream) response.writeHead(200, { "content-type": "text/event-stream" });
    respond(Number((body.messages ?? body.input)[0].content), response, body);
  });
  return policy;
}

/** Waits until nothing is reserved, and returns what is used. */
async function settled(policy) {
  for (;;) {
    const { used, reserved } = await usage(policy, "ann");
    if (reserved === 0) return used;
    await sleep(20);
  }
}

/** Repeats a call that finds the quota's shard without a leader. */
async function decided(call) {
  for (;;) {
    try {
      return await call();
    } catch (error) {
      if (![503, 504].includes(error.status)) throw error;
      await sleep(100);
    }
  }
}

for (const [name, api] of Object.entries(APIS)) {
  await check(`${name}: a call costs what its answer or its stream reports`, async (t) => {
    const policy = await paid(t, api, 100_000, (total, response, { stream }) => {
      if (!stream) return json(response, 200, api.whole(total));
      send(response, [...api.first(), ...api.last(total)]);
      response.end();
    });
    assert.deepEqual((await decided(() => api.call(gates[0], 70, false))).usage, api.whole(70).usage);
    const events = [];
    for await (const event of await decided(() => api.call(gates[1], 1500, true))) events.push(event);
    assert.deepEqual(events, [...api.first(), ...api.last(1500)].filter((event) => event !== "[DONE]"));
    assert.equal(await settled(policy), 1570);
  });
}

for (const name of ["chat", "messages"]) {
  await check(`${name}: fifty calls at once reserve no more than the budget, and each pays for itself`, async (t) => {
    const [api, responses, budget] = [APIS[name], new Map(), 20 * ESTIMATE];
    // Every third call has used more than the estimate when its first event is sent.
    const early = (number) => (number % 3 === 0 ? ESTIMATE + number : 10);
    const policy = await paid(t, api, budget, (number, response) => {
      responses.set(number, response);
      send(response, api.first(early(number)));
    });
    const begin = async (number) => {
      const events = (await decided(() => api.call(gates[number % gates.length], number, true)))[Symbol.asyncIterator]();
      // The API sends nothing more for now, so a gate that holds events back never gets further.
      await events.next();
      return { number, events };
    };
    const calls = await Promise.allSettled(Array.from({ length: 50 }, (_, number) => begin(number)));
    const running = calls.flatMap((call) => call.value ?? []);
    for (const { reason } of calls.filter((call) => call.reason)) {
      assert.ok(reason instanceof OpenAI.RateLimitError || reason instanceof Anthropic.RateLimitError, reason);
      assert.match(reason.message, /still running have reserved/);
    }
    // A check whose outcome was unknown has held its estimate for a moment, so fewer may have got through.
    assert.ok(running.length <= 20 && running.length >= 4, `${running.length} calls run`);
    assert.equal(responses.size, running.length);

    const costs = running.map(async ({ number, events }, index) => {
      // Half of the clients hang up. Every other one of their calls breaks off afterwards.
      if (index % 2 === 0) await events.return();
      if (index % 4 === 0) {
        responses.get(number).destroy();
        return Math.max(ESTIMATE, early(number));
      }
      send(responses.get(number), api.last(100 + number));
      responses.get(number).end();
      while (!(await events.next()).done);
      return 100 + number;
    });
    const total = (await Promise.all(costs)).reduce((sum, cost) => sum + cost);
    assert.equal(await settled(policy), total);
  });
}
