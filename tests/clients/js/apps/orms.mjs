// Each ORM's usual client `db`, the manual's `database`, and how it inserts a payment and runs a statement.

import { execFileSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import { databaseOf, newPool } from "./manual.mjs";

// With these variables, Prisma neither downloads nor reports anything.
const env = { ...process.env, DO_NOT_TRACK: "1", CHECKPOINT_DISABLE: "1", PRISMA_SCHEMA_ENGINE_BINARY: "/bin/true" };

export async function prisma(pool) {
  if (!existsSync("apps/prisma/contract.json")) execFileSync("../../../node_modules/.bin/prisma", ["contract", "emit"], { env, cwd: "apps/prisma" });
  const [{ default: postgres }, { contractFromJson }] = [await import("@prisma/orm-postgres/runtime"), await import("@prisma/orm-postgres/static")];
  const contract = contractFromJson(JSON.parse(readFileSync("apps/prisma/contract.json")));
  const [db, database] = [postgres({ contract, pg: newPool() }), await databaseOf("prisma", { postgres, contract }, pool)];
  const run = (tx, text) => tx.execute(tx.raw.sql([text]).affectedCount().build());
  return { db, database, insert: (tx, ref) => tx.orm.public.payments.create({ ref }), run };
}

export async function prisma7(pool) {
  if (!existsSync("apps/generated")) execFileSync("../node_modules/.bin/prisma7", ["generate", "--no-hints", "--schema", "apps/schema.prisma"], { env });
  const [{ PrismaClient }, { PrismaPg }] = [await import("./generated/client.mts"), await import("@prisma/adapter-pg")];
  const [db, database] = [new PrismaClient({ adapter: new PrismaPg(newPool()) }), await databaseOf("prisma7", { PrismaClient, PrismaPg }, pool)];
  return { db, database, insert: (tx, ref) => tx.payments.create({ data: { ref } }), run: (tx, text) => tx.$executeRawUnsafe(text) };
}

export async function drizzle(pool) {
  const [{ sql }, { pgTable, serial, text }] = [await import("drizzle-orm/sql"), await import("drizzle-orm/pg-core")];
  const [{ drizzle }, payments] = [await import("drizzle-orm/node-postgres"), pgTable("payments", { id: serial(), ref: text() })];
  const [db, database] = [drizzle(newPool()), await databaseOf("drizzle", { drizzle, sql }, pool)];
  return { db, database, sql, insert: async (tx, ref) => (await tx.insert(payments).values({ ref }).returning())[0], run: (tx, raw) => tx.execute(sql.raw(raw)) };
}

export async function kysely(pool) {
  const { Kysely, ParseJSONResultsPlugin, PostgresDialect, sql } = await import("kysely");
  function WithPlugin(options) {
    return new Kysely({ ...options, plugins: [new ParseJSONResultsPlugin()] });
  }
  const [db, database] = [new Kysely({ dialect: new PostgresDialect({ pool: newPool() }) }), await databaseOf("kysely", { Kysely: WithPlugin, PostgresDialect, sql }, pool)];
  return { db, database, insert: (tx, ref) => tx.insertInto("payments").values({ ref }).returning(["id", "ref"]).executeTakeFirst(), run: (tx, text) => sql.raw(text).execute(tx) };
}

export async function knex() {
  const { default: knex } = await import("knex");
  const [db, database] = [knex({ client: "pg", connection: process.env.DATABASE_URL }), await databaseOf("knex", { knex })];
  return { db, database, insert: async (tx, ref) => (await tx("payments").insert({ ref }, ["id", "ref"]))[0], run: (tx, text) => (text === "COMMIT" ? tx.commit() : tx.raw(text)) };
}

export async function typeorm() {
  const { DataSource, EntitySchema } = await import("typeorm");
  const entities = [new EntitySchema({ name: "payments", columns: { id: { type: "int", primary: true, generated: true }, ref: { type: "text" } } })];
  const [db, database] = [await new DataSource({ type: "postgres", url: process.env.DATABASE_URL }).initialize(), await databaseOf("typeorm", { DataSource, entities })];
  return { db, database, insert: (tx, ref) => tx.save("payments", { ref }), run: (tx, text) => tx.query(text) };
}

export async function sequelize() {
  const { DataTypes, Sequelize } = await import("sequelize");
  const [db, database] = [new Sequelize(process.env.DATABASE_URL, { logging: false }), await databaseOf("sequelize", { Sequelize })];
  const Payment = db.define("payments", { ref: DataTypes.TEXT }, { timestamps: false });
  const own = (tx) => (tx === db ? undefined : tx);
  return { db, database, insert: async (tx, ref) => (await Payment.create({ ref }, { transaction: tx })).toJSON(), run: (tx, text) => db.query(text, { transaction: own(tx) }) };
}
