import type { Context, Env, MiddlewareHandler } from "hono";
import type { Attempt, Cost, IdempotencyOptions, LimitOptions, Onceward, ReceiptOptions, Transaction } from "./index.js";

/** Answers 429 to requests over a limit, and adds the `RateLimit` headers. Most runtimes tell no address, so it needs `key`, or the client's `proxies`. */
export function rateLimit<E extends Env = any>(onceward: Onceward, limit: string | string[], options?: LimitOptions<Context<E>>): MiddlewareHandler<E>;

/** Runs the handler once for each `Idempotency-Key` of an account. Retries get the same response. */
export function idempotency<E extends Env = any>(onceward: Onceward, options: IdempotencyOptions<Context<E>> & ReceiptOptions): MiddlewareHandler<E>;

/** The attempt that holds the key of this request, if it has one. */
export function attemptOf<Tx = Transaction>(context: Context): Attempt<Tx> | undefined;
export function attemptOf(context: Context): Attempt | undefined;

/** The cost of a request that has passed a `rateLimit` with the option `reserve`. */
export function costOf(context: Context): Cost;
