// Runs a statement in a transaction of the app. A library is recognized by its documented members.

import { hasMethods } from "./fences.js";
import { sendInPrisma8 } from "./prisma.js";
import { asTemplate, COLUMNS, withValues } from "./table.js";

/** @typedef {(statement: string, values: string[]) => any} Run The statement has each parameter once, in their order. */

export const ALLOWED = "transaction must be a client of node-pg after BEGIN, or an open transaction of Prisma, Drizzle, Kysely, Knex, TypeORM or Sequelize";

/**
 * @param {any} tx
 * @returns {(...query: Parameters<Run>) => Promise<any[]>}
 */
export function rowsIn(tx) {
  const run = runnerOf(tx);
  return async (...query) => {
    const result = await run(...query);
    return result.rows ?? result;
  };
}

/** @type {(tx: any) => Run} */
function runnerOf(tx) {
  if (hasMethods(tx, "$queryRawUnsafe")) return (statement, values) => tx.$queryRawUnsafe(statement, ...values);
  if (hasMethods(tx, "toSql", "query", "execute") && hasMethods(tx.raw, "sql")) return (statement, values) => sendInPrisma8(tx)(COLUMNS.get(statement), ...asTemplate(statement, values));
  // Drizzle takes parameters only through its own template tag.
  if (hasMethods(tx, "$with", "execute")) return (statement, values) => tx.execute(withValues(statement, values));
  if (hasMethods(tx, "selectFrom", "withoutPlugins")) {
    // This is what Kysely's `CompiledQuery.raw` makes.
    return (sql, parameters) => tx.withoutPlugins().executeQuery({ sql, parameters, query: { kind: "RawNode", sqlFragments: [sql], parameters: [] }, queryId: { queryId: "onceward" } });
  }
  if (hasMethods(tx, "afterCommit")) return (statement, bind) => tx.sequelize.query(statement, { bind, transaction: tx, type: "SELECT" });
  if (hasMethods(tx, "raw", "transaction")) return (statement, values) => tx.raw(statement.replace(/\$\d/g, "?"), values);
  // This is node-pg or TypeORM. The usual client of Sequelize has another `query`.
  if (hasMethods(tx, "query") && !hasMethods(tx, "define")) return (statement, values) => tx.query(statement, values);
  throw new TypeError(ALLOWED);
}
