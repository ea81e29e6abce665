// What the errors of PostgreSQL mean, however a driver or an ORM has wrapped them.

/** Prisma's names for what it doesn't pass on. */
const OF_PRISMA = new Map([["P2034", "40001"], ["TransactionWriteConflict", "40001"], ["P2002", "23505"], ["P2003", "23503"]]);

/**
 * @param {any} error
 * @returns {string | undefined} The SQLSTATE. There is none if the database has not responded.
 */
export function stateOf(error, depth = 5) {
  if (!error || depth === 0) return undefined;
  for (const code of [error.sqlState, error.originalCode, error.code, error.errno, error.kind]) {
    if (typeof code === "string" && /^(\d[\dA-Z]|P0|XX)[\dA-Z]{3}$/.test(code)) return code;
    if (OF_PRISMA.has(code)) return OF_PRISMA.get(code);
  }
  return stateOf(error.cause ?? error.meta ?? error.driverAdapterError ?? error.original, depth - 1);
}

/** @type {(error: unknown) => boolean} Whether it is a serialization failure, a deadlock or the timeout of a lock. */
export const isConflict = (error) => ["40001", "40P01", "55P03"].includes(stateOf(error) ?? "");

/** What to change if the statements of a receipt fail after the work. */
const ADVICE = new Map([
  ["25P02", "a statement of the work has failed: run one that may fail in a nested transaction or a SAVEPOINT"],
  ["34000", "the work has ended the transaction, and what it wrote afterwards is committed without a receipt: throw instead of a ROLLBACK"],
  ["42P01", "the work has changed the search_path: set it in the function database"],
]);

/** @type {(error: any) => unknown} */
export function withAdvice(error) {
  const advice = ADVICE.get(stateOf(error) ?? "");
  return advice ? Object.assign(error, { message: `${error.message} (${advice})` }) : error;
}
