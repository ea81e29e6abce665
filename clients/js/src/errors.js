// The errors of all calls. index.d.ts says what each one means.

import { shareClasses } from "./copies.js";

/** @typedef {{ code?: string, detail?: unknown, errors?: { field: string }[], [member: string]: any }} Problem */

export class OncewardError extends Error {}

export class Unavailable extends OncewardError {}

export class Refused extends OncewardError {
  /**
   * @param {Problem & { status: number }} problem
   * @param {ErrorOptions} [options]
   */
  constructor({ status, code, detail }, options) {
    super(`${status} ${code}: ${typeof detail === "object" ? JSON.stringify(detail) : detail}`, options);
    this.status = status;
    this.code = code;
  }
}

export class RateLimited extends Refused {
  /**
   * @param {Problem & { status: number }} problem
   * @param {import("../index.js").Decision} decision
   */
  constructor(problem, decision) {
    super(problem);
    this.decision = decision;
  }
}

export class ResultNotKept extends Refused {
  /**
   * @param {unknown} [result]
   * @param {ErrorOptions} [options]
   */
  constructor(result, options) {
    const detail = "the work is done, but its result was not kept: it must be serializable, and at most 256 KiB";
    super({ status: 409, code: "answer_not_kept", detail }, options);
    this.result = result;
  }
}

export class CompletionPending extends Unavailable {
  /**
   * @param {unknown} result
   * @param {ErrorOptions} options
   */
  constructor(result, options) {
    super("the work is done, but no node has confirmed its result yet", options);
    this.result = result;
  }
}

export class Unverified extends OncewardError {
  /** Express and Fastify respond with this status. */
  status = 401;
}

export class UnknownAddress extends OncewardError {
  /** Express and Fastify respond with this status. */
  status = 503;
}

const CLASSES = { OncewardError, Unavailable, Refused, RateLimited, ResultNotKept, CompletionPending, Unverified, UnknownAddress };
// A minifier renames classes, but not these keys. The first line of a stack trace takes the name from the prototype.
for (const [name, { prototype }] of Object.entries(CLASSES)) Object.defineProperty(prototype, "name", { value: name, writable: true, configurable: true });
shareClasses(CLASSES);
