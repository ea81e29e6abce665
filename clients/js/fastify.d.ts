import type { FastifyReply, FastifyRequest } from "fastify";
import type { Attempt, Cost, IdempotencyOptions, LimitOptions, Onceward, ReceiptOptions, Transaction } from "./index.js";

export type Hook = (request: FastifyRequest, reply: FastifyReply) => Promise<void>;

/** An `onRequest` or `preHandler` hook. It answers 429 to requests over a limit, and adds the `RateLimit` headers. */
export function rateLimit(onceward: Onceward, limit: string | string[], options?: LimitOptions<FastifyRequest>): Hook;

/** A `preHandler` hook. The handler runs once for each `Idempotency-Key` of an account, and retries get the same response. */
export function idempotency(onceward: Onceward, options: IdempotencyOptions<FastifyRequest> & ReceiptOptions): Hook;

/** The attempt that holds the key of this request, if it has one. */
export function attemptOf<Tx = Transaction>(request: FastifyRequest): Attempt<Tx> | undefined;
export function attemptOf(request: FastifyRequest): Attempt | undefined;

/** The cost of a request that has passed a `rateLimit` with the option `reserve`. */
export function costOf(request: FastifyRequest): Cost;
