// Carries out the orders of ../scenarios, in Node.js, Bun or Deno.

import { stdin } from "node:process";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Onceward } from "onceward-client";
import { rateLimit } from "onceward-client/fetch";

const OPTIONS = { deadlineMs: 30_000, token: "secret\n" };
const told = ({ allowed }) => (allowed ? "allowed" : "denied");

function actionsFor(nodes) {
  const onceward = new Onceward(nodes, OPTIONS);
  const handler = rateLimit(onceward, "1/hour", { key: (request) => request.url })(() => new Response());
  return {
    request: async (key) => (await handler(new Request(`http://app/${key}`))).status,
    "hasty check": (key) => Promise.race([onceward.check("api", key).then(told), sleep(500, "gave up")]),
    "check with a new client": (key) => new Onceward(nodes, OPTIONS).check("api", key).then(told),
    once: (key) => onceward.once("ann", key, () => "done"),
    close: async () => (onceward.close(), "closed"),
  };
}

let actions;
for await (const line of createInterface({ input: stdin })) {
  const { nodes, action, keys } = JSON.parse(line);
  actions ??= actionsFor(nodes);
  console.log("results:", JSON.stringify(await Promise.all(keys.map((key) => actions[action](key).catch(String)))));
}
