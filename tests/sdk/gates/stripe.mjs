// Sends Stripe's official SDK through a gate, to a mock of Stripe's API. See setup.mjs for the arguments.
//
// The last case kills the node of the first gate, whose process id is in FIRST_NODE_PID.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { Agent } from "node:http";
import { connect, createServer } from "node:net";

import { check, failure, gates, json, limit, listen, require, upstream } from "./setup.mjs";

const Stripe = require("stripe");
const { StripeAPIError, StripeAuthenticationError, StripeIdempotencyError, StripeRateLimitError } = Stripe.errors;

const CHARGE = { amount: 2000, currency: "eur", source: "tok_visa" };
const httpAgent = new Agent({ keepAlive: true });

/** Returns a client whose list `keys` has the idempotency key of each request that it sends, retries included. */
function client(url, options = {}) {
  const { hostname: host, port } = new URL(url);
  const stripe = new Stripe("sk_test_ann", { protocol: "http", host, port, httpAgent, telemetry: false, ...options });
  stripe.keys = [];
  stripe.on("request", (request) => stripe.keys.push(request.idempotency_key));
  return stripe;
}

function gate({ limits = [], frees, account = "{header.authorization|credential|hash}" } = {}) {
  return { account, routes: [{ path: "/**", limits, idempotency: { on_lease_expiry: "hold", required: true, frees } }] };
}

function charge(request, response, number) {
  const amount = Number(new URLSearchParams(request.body.toString()).get("amount"));
  json(response, 200, { id: `ch_${number}`, object: "charge", amount });
}

const isReplayed = (result) => result.lastResponse.headers["idempotent-replayed"] === "true";

/**
 * Starts a load balancer that loses the first gate's response, and sends later connections to the second gate. A gate
 * responds only after it has stored the response, and that is when `onLoss` runs.
 */
function lossyBalancer(t, onLoss = () => {}) {
  let isLost = false;
  const balancer = createServer((downstream) => {
    const { hostname, port } = new URL(gates[isLost ? 1 : 0]);
    const node = connect(port, hostname);
    node.on("error", () => downstream.destroy());
    downstream.on("error", () => {}).on("close", () => node.destroy());
    downstream.pipe(node);
    if (isLost) return node.pipe(downstream);
    node.once("data", () => {
      isLost = true;
      onLoss();
      downstream.destroy();
    });
  });
  return listen(t, balancer);
}

for (const [status, frees] of [[429, undefined], [503, [429, 503]]]) {
  await check(`the API's own ${status} frees the key, so the SDK's retry succeeds`, async (t) => {
    const { requests } = await upstream(t, gate({ frees }), (request, response, number) => {
      if (number > 1) return charge(request, response, number);
      // The SDK retries a 429 only if this header asks for it.
      json(response, status, { error: { code: "lock_timeout", message: "Try again." } }, { "stripe-should-retry": "true" });
    });
    const stripe = client(gates[0]);
    const charged = await stripe.charges.create(CHARGE);
    assert.deepEqual([charged.id, charged.amount, isReplayed(charged)], ["ch_2", 2000, false]);
    assert.deepEqual(requests.map((request) => request.headers["idempotency-key"]), [stripe.keys[0], stripe.keys[0]]);
  });
}

await check("a declined card stays declined, with the API's own error", async (t) => {
  const error = { type: "card_error", code: "card_declined", message: "Your card was declined." };
  const { requests } = await upstream(t, gate(), (_, response) => json(response, 402, { error }));
  for (const url of gates) {
    const call = client(url).charges.create(CHARGE, { idempotencyKey: "declined" });
    await failure(call, Stripe.errors.StripeCardError, { code: error.code, message: error.message });
  }
  assert.equal(requests.length, 1);
});

for (const [rate, attempts] of [["1/h", 1], ["1/min", 3]]) {
  await check(`the gate's 429 for a limit of ${rate} is a rate limit error after attempt ${attempts}`, async (t) => {
    const { requests } = await upstream(t, gate({ limits: [await limit("{account}", 1, rate)] }), charge);
    await client(gates[0]).charges.create(CHARGE);
    const stripe = client(gates[1]);
    const expected = { statusCode: 429, rawType: "rate_limit_error", code: "rate_limited", message: /ask again in/ };
    const error = await failure(stripe.charges.create(CHARGE), StripeRateLimitError, expected);
    assert.ok(Number(error.headers["retry-after"]) > 0);
    assert.deepEqual([stripe.keys.length, requests.length], [attempts, 1]);
  });
}

await check("the gate's 401 is an authentication error", async (t) => {
  const { requests } = await upstream(t, gate({ account: "{header.stripe-account|hash}" }), charge);
  const stripe = client(gates[0]);
  const expected = { statusCode: 401, rawType: "authentication_error", code: "unauthorized", message: /who calls/ };
  await failure(stripe.charges.create(CHARGE), StripeAuthenticationError, expected);
  await stripe.charges.create(CHARGE, { stripeAccount: "acct_1" });
  assert.equal(requests.length, 1);
});

await check("the gate's 422 for a reused key is an idempotency error", async (t) => {
  const { requests } = await upstream(t, gate(), charge);
  const [stripe, options] = [client(gates[0]), { idempotencyKey: "reused" }];
  await stripe.charges.create(CHARGE, options);
  const expected = { statusCode: 422, rawType: "idempotency_error", code: "fingerprint_mismatch", message: /already used/ };
  // Under /v1 the SDK chooses the class by the status, and has no special one for 422. Under /v2 it goes by the type.
  await failure(stripe.charges.create({ ...CHARGE, amount: 1 }, options), StripeAPIError, expected);
  await failure(stripe.v2.billing.meterEvents.create({ event_name: "call" }, options), StripeIdempotencyError, expected);
  assert.equal(requests.length, 1);
});

await check("if the API breaks off, the SDK stops retrying when it learns that a person must decide", async (t) => {
  const { requests } = await upstream(t, gate(), (_, response) => response.destroy());
  const stripe = client(gates[0], { maxNetworkRetries: 5 });
  const expected = { statusCode: 409, rawType: "idempotency_error", code: "indeterminate", message: /may or may not/ };
  await failure(stripe.charges.create(CHARGE), StripeAPIError, expected);
  assert.ok(stripe.keys.length < 6, "the SDK has used up its retries");
  assert.equal(requests.length, 1);
});

await check("an upload is replayed although its boundary is new, and another file is refused", async (t) => {
  const { requests } = await upstream(t, gate(), (_, response, number) => json(response, 200, { id: `file_${number}` }));
  const types = new Set();
  const authenticator = async ({ headers }) => {
    headers.Authorization = "Bearer sk_test_ann";
    types.add(headers["Content-Type"]);
  };
  const upload = (url, data) => {
    const file = { data, name: "receipt.pdf", type: "application/pdf" };
    return client(url).files.create({ purpose: "dispute_evidence", file }, { idempotencyKey: "upload", authenticator });
  };
  const data = randomBytes(300_000);
  const [first, retry] = [await upload(gates[0], data), await upload(gates[1], data)];
  assert.equal(types.size, 2, "the SDK chooses a new boundary for each call");
  assert.deepEqual([first.id, isReplayed(first), retry.id, isReplayed(retry)], ["file_1", false, "file_1", true]);
  assert.ok(requests[0].body.includes(data) && types.has(requests[0].headers["content-type"]));
  data[data.length - 1] ^= 1;
  await failure(upload(gates[2], data), StripeAPIError, { statusCode: 422, code: "fingerprint_mismatch" });
  assert.equal(requests.length, 1);
});

for (const [name, onLoss] of [
  ["a lost response is retried, and the card is charged once", undefined],
  ["that also holds if the node that called the API is killed", () => process.kill(Number(process.env.FIRST_NODE_PID), "SIGKILL")],
]) {
  await check(name, async (t) => {
    const { requests } = await upstream(t, gate(), charge);
    // The retries must outlast an election.
    const stripe = client(await lossyBalancer(t, onLoss), { maxNetworkRetries: 15 });
    const charged = await stripe.charges.create(CHARGE);
    assert.deepEqual([charged.id, charged.amount, isReplayed(charged)], ["ch_1", 2000, true]);
    assert.equal(requests.length, 1);
  });
}

// The SDK never reads a response that it retries, and those connections would keep the script running.
httpAgent.destroy();
