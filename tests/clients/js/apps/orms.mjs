// How each ORM connects, inserts a payment and runs a statement.

import { execFileSync } from "node:child_process";
import { existsSync } from "node:fs";
import pg from "pg";

const connection = { connectionString: process.env.DATABASE };
const pool = () => new pg.Pool(connection).on("error", console.error).on("connect", (client) => client.on("error", () => {}));

export async function prisma() {
  // With these variables, Prisma neither downloads nor reports anything.
  const env = { ...process.env, CHECKPOINT_DISABLE: "1", PRISMA_SCHEMA_ENGINE_BINARY: "/bin/true", PRISMA_QUERY_ENGINE_LIBRARY: "/bin/true" };
  if (!existsSync("node_modules/till-prisma")) execFileSync("../node_modules/.bin/prisma", ["generate", "--no-hints", "--schema", "apps/schema.prisma"], { env });
  const [{ PrismaClient }, { PrismaPg }] = [await import("till-prisma"), await import("@prisma/adapter-pg")];
  const db = new PrismaClient({ adapter: new PrismaPg(pool()) });
  return { db, insert: (tx, ref) => tx.payments.create({ data: { ref } }), run: (tx, text) => tx.$executeRawUnsafe(text) };
}

export async function drizzle() {
  const [{ sql }, { pgTable, serial, text }] = [await import("drizzle-orm/sql"), await import("drizzle-orm/pg-core")];
  const [db, payments] = [(await import("drizzle-orm/node-postgres")).drizzle(pool()), pgTable("payments", { id: serial(), ref: text() })];
  return { db, sql, insert: async (tx, ref) => (await tx.insert(payments).values({ ref }).returning())[0], run: (tx, raw) => tx.execute(sql.raw(raw)) };
}

export async function kysely() {
  const { Kysely, ParseJSONResultsPlugin, PostgresDialect, sql } = await import("kysely");
  const db = new Kysely({ dialect: new PostgresDialect({ pool: pool() }), plugins: [new ParseJSONResultsPlugin()] });
  return { db, sql, insert: (tx, ref) => tx.insertInto("payments").values({ ref }).returning(["id", "ref"]).executeTakeFirst(), run: (tx, text) => sql.raw(text).execute(tx) };
}

export async function knex() {
  const db = (await import("knex")).default({ client: "pg", connection });
  return { db, insert: async (tx, ref) => (await tx("payments").insert({ ref }, ["id", "ref"]))[0], run: (tx, text) => (text === "COMMIT" ? tx.commit() : tx.raw(text)) };
}
