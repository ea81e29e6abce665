// Runs a statement in a transaction of the app. A library is recognized by its documented members, and so is a pool or
// the usual client of an ORM, whose statement would be committed by itself.

import { hasMethods } from "./fences.js";
import { sendInPrisma8 } from "./prisma.js";
import { asTemplate, COLUMNS, withValues } from "./table.js";

/** @typedef {(statement: string, values: string[]) => any} Run The statement has each parameter once, in their order. */

/**
 * @param {any} tx
 * @returns {(...query: Parameters<Run>) => Promise<any[]>}
 */
export function rowsIn(tx) {
  const [isTransaction, run] = recognize(tx);
  if (!isTransaction) throw new TypeError("transaction must be a client of node-pg 8.23 or newer after BEGIN, or a transaction of Prisma, Drizzle, Kysely, Knex, TypeORM or Sequelize");
  return async (...query) => {
    const result = await run(...query);
    return result.rows ?? result;
  };
}

/**
 * @param {any} tx
 * @returns {[isTransaction: unknown, run: Run]}
 */
function recognize(tx) {
  if (hasMethods(tx, "$queryRawUnsafe")) return [!hasMethods(tx, "$connect"), (statement, values) => tx.$queryRawUnsafe(statement, ...values)];
  if (hasMethods(tx, "toSql", "query", "execute") && hasMethods(tx.raw, "sql")) {
    return [!hasMethods(tx, "connect"), (statement, values) => sendInPrisma8(tx)(COLUMNS.get(statement), ...asTemplate(statement, values))];
  }
  // Drizzle takes parameters only through its own template tag.
  if (hasMethods(tx, "$with", "execute")) return [hasMethods(tx, "rollback"), (statement, values) => tx.execute(withValues(statement, values))];
  if (hasMethods(tx, "selectFrom", "withoutPlugins")) {
    // This is what Kysely's `CompiledQuery.raw` makes.
    return [tx.isTransaction, (sql, parameters) => tx.withoutPlugins().executeQuery({ sql, parameters, query: { kind: "RawNode", sqlFragments: [sql], parameters: [] }, queryId: { queryId: "onceward" } })];
  }
  if (hasMethods(tx, "afterCommit")) return [true, (statement, bind) => tx.sequelize.query(statement, { bind, transaction: tx, type: "SELECT" })];
  if (hasMethods(tx, "raw", "transaction")) return [tx.isTransaction, (statement, values) => tx.raw(statement.replace(/\$\d/g, "?"), values)];
  // This is an entity manager or a query runner of TypeORM, or else node-pg.
  const isTransaction = (tx?.queryRunner ?? tx)?.isTransactionActive ?? ["T", "E"].includes(tx?.getTransactionStatus?.());
  return [isTransaction, (statement, values) => tx.query(statement, values)];
}
