// No adapter sends a statement after the end of its transaction. ../receipts/test_orms.py runs this with a database.
//
// The work starts a task that writes for as long as it can, and ends without waiting for it. Each row records its
// transaction, so a late statement shows as a row that is not part of the receipt's.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { Onceward } from "onceward-client";
import { attemptOf, idempotency } from "onceward-client/fetch";
import { newPool } from "./apps/manual.mjs";
import * as orms from "./apps/orms.mjs";
import { logged, nodes } from "./kit.mjs";

const [onceward, pool] = [new Onceward(nodes, { deadlineMs: 100_000 }), newPool()];
await pool.query(`CREATE TABLE lines (id serial PRIMARY KEY, ref text, "paymentId" integer);
  ALTER TABLE payments ADD written_in bigint DEFAULT txid_current();
  ALTER TABLE lines ADD written_in bigint DEFAULT txid_current();
  ALTER TABLE onceward_receipts ADD written_in bigint DEFAULT txid_current()`);

const INSERT = (ref) => `INSERT INTO payments (ref) VALUES ('${ref}')`;
const times = async (count, write) => {
  for (let n = 0; n < count; n++) await write();
};

/** Each function gets the transaction while it is open, and returns a function that writes with it. */
const usual = ({ insert, run }) => ({ "a model": (tx, ref) => () => insert(tx, ref), "raw SQL": (tx, ref) => () => run(tx, INSERT(ref)) });
const nested = ({ insert }) => ({ "a nested transaction": (tx, ref) => () => tx.transaction((inner) => times(20, () => insert(inner, ref))) });
const queued = ({ insert }) => (tx, ref) => () => Promise.allSettled(Array.from({ length: 20 }, () => insert(tx, ref))).then((all) => assert.ok(all.every(({ value }) => value)));
const WRITERS = {
  pool: () => ({ "raw SQL": (tx, ref) => () => tx.query(INSERT(ref)) }),
  prisma: (orm) => ({
    ...usual(orm),
    ...nested(orm),
    "a nested write": (tx, ref) => () => tx.orm.public.payments.create({ ref, lines: (lines) => lines.create(Array(20).fill({ ref })) }),
    "an earlier collection": (tx, ref) => ((payments) => () => payments.create({ ref }))(tx.orm.public.payments),
    "queued statements": queued(orm),
  }),
  prisma7: (orm) => ({
    ...usual(orm),
    "a nested transaction": (tx, ref) => () => tx.$transaction((inner) => times(20, () => orm.insert(inner, ref))),
    "a nested write": ({ payments }, ref) => () => payments.create({ data: { ref, lines: { connectOrCreate: Array(20).fill({ where: { id: 0 }, create: { ref } }) } } }),
  }),
  drizzle: (orm) => ({ ...usual(orm), ...nested(orm) }),
  kysely: (orm) => ({
    ...usual(orm),
    "an earlier builder": (tx, ref) => ((builder) => () => builder.execute())(tx.withoutPlugins().withSchema("public").insertInto("payments").values({ ref })),
    "queued statements": queued(orm),
  }),
  knex: (orm) => ({ ...usual(orm), ...nested(orm) }),
  typeorm: (orm) => ({
    ...usual(orm),
    ...nested(orm),
    "an earlier repository": (tx, ref) => ((repository) => () => repository.insert({ ref }))(tx.getRepository("payments")),
    "an earlier builder": (tx, ref) => ((builder) => () => builder.clone().values({ ref }).execute())(tx.createQueryBuilder().insert().into("payments")),
  }),
  sequelize: (orm) => ({
    ...usual(orm),
    "a nested transaction": (tx, ref) => () => tx.sequelize.transaction({ transaction: tx }, (inner) => times(20, () => orm.insert(inner, ref))),
  }),
};

/** A nested transaction would release the savepoint of the test, so that stays in the outer one. */
const inNested = (nest) => ({ run }) => [(tx, text) => (text.includes("SAVEPOINT") ? run(tx, text) : nest(tx, (inner) => run(inner, text)))];
/** Further ways to send raw SQL. */
const OTHER_RUNNERS = {
  prisma: inNested((tx, work) => tx.transaction(work)),
  prisma7: (orm) => [(tx, text) => tx.$executeRaw(Object.assign([text], { raw: [text] })), ...inNested((tx, work) => tx.$transaction(work))(orm)],
  knex: inNested((tx, work) => tx.transaction(work)),
  typeorm: inNested((tx, work) => tx.transaction(work)),
  sequelize: inNested((tx, work) => tx.sequelize.transaction({ transaction: tx }, work)),
};

const CALLERS = {
  once: (database, key, work) => onceward.once("late", key, work, { database }),
  middleware(database, key, work) {
    const handler = idempotency(onceward, { account: () => "late", database })(async (request) => (await work(attemptOf(request).transaction), new Response()));
    return handler(new Request("http://app", { method: "POST", headers: { "idempotency-key": key } }));
  },
};

// The ORMs of the manual's lines can't be closed from here, so --test-force-exit ends the process when no test is left.
// Nothing may be awaited between two calls of `test`.
const ORMS = { pool: { database: newPool() } };
for (const [kind, open] of Object.entries(orms)) ORMS[kind] = await open();

for (const [kind, writersOf] of Object.entries(WRITERS)) {
  const orm = ORMS[kind];
  test(`${kind} refuses raw SQL that would end the transaction`, async (t) => {
    logged(t);
    const runners = [orm.run ?? ((tx, text) => tx.query(text)), ...(OTHER_RUNNERS[kind]?.(orm) ?? [])];
    for (const [run, statement] of runners.flatMap((run) => ["ROLLBACK", " rollback;", "commit", "END", "ABORT"].map((statement) => [run, statement]))) {
      const ref = randomUUID();
      async function work(tx) {
        await assert.rejects(async () => run(tx, statement), (error) => /the receipt begins and ends/.test(`${error} ${error.cause}`));
        for (const text of ["SAVEPOINT own", INSERT(ref), "ROLLBACK TO SAVEPOINT own", INSERT(ref)]) await run(tx, text);
      }
      await CALLERS.once(orm.database, ref, work);
      assert.equal((await pool.query("SELECT FROM payments JOIN onceward_receipts USING (written_in) WHERE ref = $1 AND key = ref", [ref])).rowCount, 1);
    }
  });

  for (const [how, writerOf] of Object.entries(writersOf(orm))) {
    test(`${kind} sends no late statement of ${how}`, async (t) => {
      logged(t);
      for (const [caller, call] of Object.entries(CALLERS)) {
        for (const fails of [true, false]) {
          const ref = randomUUID();
          let booking;
          async function work(tx) {
            const write = writerOf(tx, ref);
            await write();
            booking = assert.rejects(times(1_000, write));
            // The end comes while the task is between two of its statements.
            await pool.query("SELECT pg_sleep(0.005)");
            if (fails) throw new Error("the check fails");
          }
          await call(orm.database, ref, work).catch(() => {});
          assert.ok(booking, "the first write has failed");
          await booking;
          // This receipt gets the same connection, and would commit what is left open on it.
          await CALLERS.once(orm.database, randomUUID(), () => {});
          const writtenIn = async (rows) => (await pool.query(`SELECT DISTINCT written_in FROM ${rows} = $1`, [ref])).rows;
          const [rows, receipts] = [await writtenIn("(SELECT ref, written_in FROM payments UNION SELECT ref, written_in FROM lines) AS written WHERE ref"), await writtenIn("onceward_receipts WHERE key")];
          assert.deepEqual(rows, receipts, `${caller}, after a ${fails ? "rollback" : "commit"}`);
          // The receipt isn't committed if the task leaves a nested transaction open. A nested write of Prisma 8 is one.
          if (fails || !how.includes(kind === "prisma" ? "nested" : "nested transaction")) assert.equal(receipts.length, fails ? 0 : 1);
        }
      }
    });
  }
}

test("Prisma 7's extensions, fluent calls and lazy operations work in a receipt", async () => {
  const [{ db }, ref] = [await orms.prisma7(), randomUUID()];
  const extended = db.$extends({
    client: {
      countPayments() {
        return this.payments.count({ where: { ref } });
      },
    },
    model: {
      payments: {
        pay() {
          return this.create({ data: { ref, lines: { create: { ref } } } });
        },
      },
    },
    query: { payments: { count: async ({ args, query }) => 10 * (await query(args)) } },
  });
  const database = (work) => extended.$transaction((tx) => work(tx, (...query) => tx.$queryRaw(...query)), { maxWait: 30_000, timeout: 600_000 });
  const seen = await CALLERS.once(database, ref, async (tx) => {
    void tx.payments.pay();
    const { id } = await tx.payments.pay();
    return [await tx.countPayments(), (await tx.payments.findUnique({ where: { id } }).lines()).length, await tx.$queryRaw`SELECT ${1}::int AS one`, await db.payments.count({ where: { ref } })];
  });
  assert.deepEqual(seen, [10, 1, [{ one: 1 }], 0]);
});

test("TypeORM's subscribers may use the connection before and after the commit", async () => {
  const [{ database }, ref] = [await orms.typeorm(), randomUUID()];
  let runner;
  const write = ({ manager, queryRunner }) => queryRunner === runner && queryRunner.transactionDepth < 2 && manager.query(INSERT(ref));
  await CALLERS.once(database, ref, (tx) => void (runner = tx.queryRunner).manager.connection.subscribers.push({ beforeTransactionCommit: write, afterTransactionCommit: write }));
  assert.equal((await pool.query("SELECT FROM payments WHERE ref = $1", [ref])).rowCount, 2);
});

const hide = (object, name) => Object.defineProperty(object, name, { value: undefined });
/** Each function changes a transaction as a release of its ORM might, so that statements get past the fence. */
const RELEASES = {
  drizzle: {
    // Drizzle itself still needs it for the ROLLBACK.
    "renames its session": (tx) => ((tx.execute = tx.execute.bind(Object.create(tx, { session: { value: tx.session } }))), hide(tx, "session")),
    "keeps its connection elsewhere": (tx) => (tx.execute = Object.getPrototypeOf(tx).execute.bind(tx)),
  },
  kysely: {
    "renames its executor": (tx) => hide(tx, "getExecutor"),
    "derives its executors otherwise": (tx) => ((derived) => (tx.withoutPlugins = () => derived))(tx.withoutPlugins()),
  },
  typeorm: { "keeps its connection elsewhere": ({ queryRunner }) => ((client) => (queryRunner.connect = async () => client))(queryRunner.databaseConnection) },
  sequelize: {
    "renames its savepoints": (tx) => hide(tx, "savepoints"),
    "lists its savepoints elsewhere": (tx) => Object.defineProperty(tx, "savepoints", { get: () => [] }),
  },
};

for (const [kind, releases] of Object.entries(RELEASES)) {
  for (const [how, change] of Object.entries(releases)) {
    test(`a release of ${kind} that ${how} is refused before the work`, async () => {
      const { database } = await orms[kind]();
      // A release has classes of its own.
      const released = (work) => database((tx, sql) => (change(Object.setPrototypeOf(tx, Object.create(Object.getPrototypeOf(tx)))), work(tx, sql)));
      await assert.rejects(CALLERS.once(released, randomUUID(), () => assert.fail("the work has run")), /a version of \w+ that the manual lists/);
    });
  }
}

test("Drizzle's relational queries work in a receipt, and not after it", async () => {
  const [{ drizzle }, { pgTable, text }, { sql }] = [await import("drizzle-orm/node-postgres"), await import("drizzle-orm/pg-core"), await import("drizzle-orm/sql")];
  const orm = drizzle(newPool(), { schema: { payments: pgTable("payments", { ref: text() }) } });
  // With a prototype of its own, the transaction is probed again.
  const database = (work) => orm.transaction((tx) => work(Object.setPrototypeOf(tx, Object.create(Object.getPrototypeOf(tx))), async (...query) => (await tx.execute(sql(...query))).rows));
  let payments;
  assert.deepEqual(await CALLERS.once(database, randomUUID(), (tx) => (payments = tx.query.payments).findMany({ limit: 0 })), []);
  await assert.rejects(async () => payments.findMany(), (error) => /has ended/.test(error.cause));
});
