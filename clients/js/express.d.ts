import type { Request, RequestHandler } from "express";
import type { Attempt, Cost, IdempotencyOptions, LimitOptions, Onceward, ReceiptOptions, Transaction } from "./index.js";

/** Answers 429 to requests over a limit, and adds the `RateLimit` headers to all responses. */
export function rateLimit(onceward: Onceward, limit: string | string[], options?: LimitOptions<Request>): RequestHandler;

/**
 * Runs the handler once for each `Idempotency-Key` of an account. Retries get the same response. With a `database`, the
 * attempt's `transaction` is committed together with a receipt.
 */
export function idempotency(onceward: Onceward, options: IdempotencyOptions<Request> & ReceiptOptions): RequestHandler;

/** The attempt that holds the key of this request, if it has one. */
export function attemptOf<Tx = Transaction>(request: Request): Attempt<Tx> | undefined;
export function attemptOf(request: Request): Attempt | undefined;

/** The cost of a request that has passed a `rateLimit` with the option `reserve`. */
export function costOf(request: Request): Cost;
