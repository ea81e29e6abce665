// What the application does in every framework. tests/clients/README.md describes it.

import { setTimeout as sleep } from "node:timers/promises";
import { Onceward } from "onceward-client";

export const onceward = new Onceward(process.env.ONCEWARD_NODES.split(" "));
const HEADERS = { location: "/payments/1", "set-cookie": "session=1" };

const header = ({ headers }, name) => (headers.get ? headers.get(name) : headers[name]);
const user = (request) => header(request, "x-user");
const limit = (name, limit, options) => [limit, { when: (request) => header(request, "x-limit") === name, timeoutMs: 5_000, ...options }];

const LEASED = { key: user, leaseMs: 3_600_000, timeoutMs: 30_000 };
const PAID = { ...LEASED, slots: "slots", reserve: { tokens: () => 100 }, plan: (request) => header(request, "x-plan") };
export const OUTER = ["requests", { ...PAID, when: (request) => header(request, "x-outer") }];
export const LIMITS = [
  limit("user", ["3 per hour", "100/day"], { key: user }),
  limit("address", "2/hour", { scope: process.env.NAME }),
  limit("hourly", "1000/hour", { key: user, timeoutMs: undefined }),
  limit("secondly", "100/s", { key: user, timeoutMs: undefined }),
  limit("scarce", "scarce", { key: user, timeoutMs: undefined }),
  limit("closed", "1000/s", { failOpen: false }),
  limit("strict", "strict"),
  limit("missing", "missing"),
  limit("login", "login", { ...LEASED, counts: [401] }),
  limit("paid", "requests", PAID),
];
export const IDEMPOTENCY = { account: user, leaseMs: 3_000, waitMs: 200, maxBodyBytes: 10_000 };

/** Blocks the event loop for two seconds. */
export function stall() {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2_000);
  return "";
}

async function* streamed(rest, cost) {
  for (; rest === "endless"; await sleep(50)) yield Buffer.from("more");
  yield Buffer.from("first");
  await (await fetch(`${process.env.BANK}/${rest}`)).text();
  cost.set(40);
  yield Buffer.from("last");
}

/** Returns the status, the headers, and the body as `json` or as `chunks`. */
export async function pay(query, amount, attempt, cost, signal) {
  const charge = await (await fetch(`${process.env.BANK}/${query.order}`, { signal })).json();
  const json = { charge, amount, token: attempt?.token ?? null };
  if (query.cost) cost.set(Number(query.cost));
  if (query.crash) throw new Error("the handler crashes");
  const chunks = query.rest ? streamed(query.rest, cost) : query.size && Array(2).fill(Buffer.alloc(query.size / 2, 255));
  return { status: Number(query.status ?? 201), headers: { ...HEADERS, ...(query.length && { "content-length": query.size }) }, json, chunks };
}
