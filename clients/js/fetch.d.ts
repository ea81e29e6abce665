import type { Attempt, Cost, IdempotencyOptions, LimitOptions, Onceward, ReceiptOptions, Transaction } from "./index.js";

/** Takes a handler, and returns one with the same arguments. */
export type Wrapper = <R extends Request, A extends unknown[]>(
  handler: (request: R, ...rest: A) => Response | Promise<Response>,
) => (request: R, ...rest: A) => Promise<Response>;

/** Answers 429 to requests over a limit, and adds the `RateLimit` headers. A `Request` has no address, so it needs `key`, or the client's `proxies`. */
export function rateLimit(onceward: Onceward, limit: string | string[], options?: LimitOptions<Request>): Wrapper;

/** Runs the handler once for each `Idempotency-Key` of an account. Retries get the same response. */
export function idempotency(onceward: Onceward, options: IdempotencyOptions<Request> & ReceiptOptions): Wrapper;

/** The attempt that holds the key of this request, if it has one. */
export function attemptOf<Tx = Transaction>(request: Request): Attempt<Tx> | undefined;
export function attemptOf(request: Request): Attempt | undefined;

/** The cost of a request that has passed a `rateLimit` with the option `reserve`. */
export function costOf(request: Request): Cost;
