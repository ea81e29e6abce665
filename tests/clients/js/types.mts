// What the declarations must say. types.test.mjs compiles this file, and nothing runs it.

import express, { type RequestHandler } from "express";
import Fastify from "fastify";
import { Hono } from "hono";
import { type Database, Onceward, OncewardError, type Transact, Unverified } from "onceward-client";
import * as forExpress from "onceward-client/express";
import * as forFastify from "onceward-client/fastify";
import * as forHono from "onceward-client/hono";

type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
/** A call compiles only if its argument has exactly this type. */
declare function is<Expected>(): <Found>(value: Found, ...mismatch: Same<Found, Expected> extends true ? [] : [never]) => void;

const onceward = new Onceward("localhost:4001", { onFailOpen: (limits) => is<string[]>()(limits) });
new Onceward("https://a", { ca: Buffer.from(""), token: async () => "", proxies: ["10.0.0.0/8"] });
export const error: OncewardError = new Unverified();

// The result of `once` is what is read back.

class Money {
  toJSON() {
    return "1 EUR";
  }
}
class Payment {
  id = 1n;
  at = new Date();
  amount = new Money();
  note?: string;
  refund() {}
}
type Stored = { id: bigint; at: Date; amount: string; note?: string };
type Json = string | number | boolean | null | Json[] | { [name: string]: Json };
interface Tree {
  at: Date;
  children: Tree[];
}
declare const [database, orm, json, tree]: [Database, Transact<{ orm: true }>, Json, Tree];
const pay = async () => new Payment();
const serializer = { stringify: (_: Payment) => "", parse: (_: string) => new Payment() };

is<Stored>()(await onceward.once("ann", "k", pay));
is<Stored>()((await onceward.onceOutcome("ann", "k", pay)).value);
is<Stored>()(await onceward.once("ann", "k", (tx) => tx.query("").then(pay), { database }));
is<Stored>()(await onceward.once("ann", "k", (tx) => tx.orm && pay(), { database: orm }));
is<Payment>()(await onceward.once("ann", "k", pay, { serializer }));
is<Payment>()(await onceward.once("ann", "k", (tx) => tx.query("").then(pay), { database, serializer }));
is<Payment>()((await onceward.onceOutcome("ann", "k", (tx) => tx.orm && pay(), { database: orm, serializer })).value);
is<Map<string, Set<Stored>>>()(await onceward.once("ann", "k", () => new Map([["a", new Set([new Payment()])]])));
is<(Stored | null)[]>()(await onceward.once("ann", "k", () => [new Payment(), undefined]));
is<(string | null)[]>()(await onceward.once("ann", "k", () => ["a", undefined]));
is<[number, string]>()(await onceward.once("ann", "k", (): [number, Money] => [1, new Money()]));
is<Buffer<ArrayBuffer>>()(await onceward.once("ann", "k", () => Buffer.from("")));
is<void>()(await onceward.once("ann", "k", async () => {}));
is<any>()(await onceward.once("ann", "k", (): any => 1));
is<unknown>()(await onceward.once("ann", "k", (): unknown => 1));
export const unchanged: [Json, Tree] = [await onceward.once("ann", "k", () => json), await onceward.once("ann", "k", () => tree)];

// The middleware leaves the types of a route alone.

const limit = forExpress.rateLimit(onceward, "1/s", { key: (request) => onceward.clientAddress(request) });
const keys = forExpress.idempotency(onceward, { account: (request) => request.get("x-user") });
export const handlers: RequestHandler[] = [limit, keys];
express().use(limit, keys);
express().post("/orders/:id", limit, keys, (request) => {
  is<string>()(request.params.id);
  // @ts-expect-error The route has no such parameter.
  request.params.other;
});
interface Params {
  id: number;
}
express().post<Params, string, { amount: number }, { page: number }>("/orders/:id", limit, keys, (request) => {
  is<number>()(request.params.id);
  forExpress.attemptOf(request)?.publish("paid", request.body);
  forExpress.costOf(request).set(request.query.page);
});

const preHandler = [forFastify.rateLimit(onceward, "1/s", { key: (request) => onceward.clientAddress(request) }), forFastify.idempotency(onceward, { account: (request) => request.ip })];
Fastify().post<{ Params: Params }>("/orders/:id", { preHandler }, (request) => {
  is<number>()(request.params.id);
  forFastify.attemptOf(request);
});

new Hono().use(forHono.rateLimit(onceward, "2/s"), (context, next) => (is<string>()(onceward.clientAddress(context)), next()));
new Hono().post("/orders/:id", forHono.rateLimit(onceward, "1/s", { key: () => 1 }), forHono.idempotency(onceward, { account: () => 1 }), (context) => {
  is<string>()(context.req.param("id"));
  return context.text(String(forHono.attemptOf(context)?.token));
});
