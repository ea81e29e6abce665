import type { NextFunction, Request, Response } from "express";
import type { Attempt, Cost, IdempotencyOptions, LimitOptions, Onceward, ReceiptOptions, Transaction } from "./index.js";

/** Unlike a `RequestHandler`, it leaves the types of a route's parameters, body and query to the route. */
export type Middleware = <Params, ResBody, ReqBody, Query, Locals extends Record<string, any>>(
  request: Request<Params, ResBody, ReqBody, Query, Locals>,
  response: Response<ResBody, Locals>,
  next: NextFunction,
) => unknown;

/** Answers 429 to requests over a limit, and adds the `RateLimit` headers to all responses. */
export function rateLimit(onceward: Onceward, limit: string | string[], options?: LimitOptions<Request>): Middleware;

/**
 * Runs the handler once for each `Idempotency-Key` of an account. Retries get the same response. With a `database`, the
 * attempt's `transaction` is committed together with a receipt.
 */
export function idempotency(onceward: Onceward, options: IdempotencyOptions<Request> & ReceiptOptions): Middleware;

/** The attempt that holds the key of this request, if it has one. */
export function attemptOf<Tx = Transaction>(request: Request<any, any, any, any>): Attempt<Tx> | undefined;
export function attemptOf(request: Request<any, any, any, any>): Attempt | undefined;

/** The cost of a request that has passed a `rateLimit` with the option `reserve`. */
export function costOf(request: Request<any, any, any, any>): Cost;
