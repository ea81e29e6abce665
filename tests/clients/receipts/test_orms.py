"""The manual's lines for each ORM of JavaScript, the frameworks on Django's ORM, and the versions of SQLAlchemy."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from kit import HERE, IN_NODE, JAVASCRIPT, ORMS, App, at_commit, messages, name, recipe, until
from test_requests import DROP, assert_paid_once, assert_unpaid, forget, threads


@pytest.mark.parametrize("kind", ORMS)
def test_an_orm_commits_all_or_nothing(kind, postgres, started):
    app = started(App(kind, postgres(kind)))
    failures = [({"then": "raise"}, 500), ({"status": 402}, 402), ({"status": 500}, 500)]
    # The first is refused before it is sent, and the second by the database.
    failures += [({"sql": "COMMIT"}, 500), ({"then": "commit"}, 500)]
    failures += [({"sql": at_commit(f"SELECT fail({code})")}, status) for code, status in [(23514, 500), (40001, 409)]]
    failures += [({"sql": at_commit(DROP)}, 504), ({"sql": "SELECT fail(40001)"}, 409 if kind in ("drizzle", "kysely") else 500)]
    failures += [({"then": "raise", "status": 303}, 500)] if kind == "drizzle" else []
    for orders, status in failures:
        answer = app.pay(ref := name(), **orders)
        assert answer.status_code == status, orders
        assert_unpaid(app, ref)
        assert_paid_once(app, ref)
    forget(ref)
    assert_paid_once(app, ref)
    app.retry(ref := name(), status=402, then="keep")
    assert_paid_once(app, ref, status=402)
    for queries in (1, 2, 3):
        app.pay(ref := name(), late=queries)
        assert_paid_once(app, ref)

    event = '[{"eventType": "late", "eventId": "1", "payload": {"n": 1}}]'
    app.database.rows(f"UPDATE onceward_receipts SET unsent = '{event}', expires_at = 0 WHERE key = '{ref}'")
    # The sweep in the background may come first.
    assert (app.sweep()["refused"], len(messages(ref))) == (0, 2)
    until(lambda: not app.database.rows(f"SELECT 1 FROM onceward_receipts WHERE key = '{ref}'"))


@pytest.mark.parametrize("kind", IN_NODE)
def test_an_app_outlasts_a_full_pool_and_the_loss_of_all_connections(kind, postgres, started):
    app = started(App(kind, database := postgres(kind)))
    others = "FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"

    def statuses(refs, meanwhile):
        with database.connect() as holder, holder.transaction():
            holder.execute("LOCK payments")
            answers = [threads.submit(app.pay, ref, then="read") for ref in refs]
            until(lambda: len(database.has_waiter()) == len(refs))
            holder.execute(meanwhile)
        return [answer.result() and answer.result().status_code for answer in answers]

    # Each of these pools has ten connections.
    assert statuses([name() for _ in range(10)], "SELECT") == [201] * 10
    # A restart of PostgreSQL ends the idle connections and the busy one in the same way.
    ref = name()
    assert statuses([ref], f"SELECT pg_terminate_backend(pid, 100000) {others}") == [500]
    assert_paid_once(app, ref)


PRISMA_7_CONFIG = "export default { datasource: { url: process.env.DATABASE_URL } };"
DRIZZLE_CONFIG = """export default { dialect: "postgresql", schema: "schema.ts", dbCredentials: { url: process.env.DATABASE_URL },
    tablesFilter: process.env.FILTER?.split(",") };"""
DRIZZLE_SCHEMA = """import { sql } from "drizzle-orm";
    import { bigint, index, pgTable, primaryKey, text } from "drizzle-orm/pg-core";
    export const shop = pgTable("shop", { id: text() });"""
PRISMA_7_SCHEMA = 'datasource db {\nprovider = "postgresql"\n}\nmodel shop {\nid Int @id\n}\n'
PRISMA_SCHEMA = "// use prisma-8\ncapabilities {\n+postgres15\n+postgresDriver\n}\nmodel shop {\nid Int @id\n}\n"
SCHEMAS = {
    "eight/prisma.config.ts": Path(JAVASCRIPT, "apps/prisma/prisma.config.ts").read_text(),
    "eight/contract.prisma": PRISMA_SCHEMA + recipe("Prisma's schema", "receipts", "prisma"),
    "prisma.config.ts": PRISMA_7_CONFIG,
    "prisma/schema.prisma": PRISMA_7_SCHEMA + recipe("Prisma 7's schema", "receipts", "prisma"),
    "prisma/migrations/0_baseline/migration.sql": "",
    "prisma/migrations/1_shop/migration.sql": "CREATE TABLE shop (id int PRIMARY KEY)",
    "drizzle.config.ts": DRIZZLE_CONFIG,
    "schema.ts": DRIZZLE_SCHEMA + recipe("Drizzle's schema", "receipts", "ts"),
}
#: The commands of a project, and the tables that it has afterwards beside `shop` and the receipts.
TOOLS = {
    "drizzle push": ("drizzle-kit push --force", []),
    "drizzle push with a filter": ("FILTER='shop*,onceward_receipts' drizzle-kit push --force", ["payments"]),
    "drizzle migrate": (
        f"""mv schema.ts new.ts; echo '{DRIZZLE_SCHEMA}' > schema.ts; drizzle-kit generate; mv new.ts schema.ts
        {recipe("Drizzle's schema", "receipts", "bash")} drizzle-kit migrate""",
        ["payments"],
    ),
    "prisma update": ("cd eight; prisma contract emit; prisma db update; prisma db verify --strict", []),
    "prisma migrate": ("cd eight; prisma contract emit; prisma migration plan --name shop; prisma db migrate", ["payments"]),
    "prisma7 push": ("prisma7 db push --accept-data-loss", []),
    "prisma7 migrate": (
        f"""prisma7 migrate resolve --applied 0_baseline
        {recipe("Prisma 7's schema", "receipts", "bash")} prisma7 migrate deploy""",
        ["_prisma_migrations", "payments"],
    ),
}


def run_in_a_project(database, commands):
    project = Path(JAVASCRIPT, name())
    for file, text in SCHEMAS.items():
        (project / file).parent.mkdir(parents=True, exist_ok=True)
        (project / file).write_text(text)
    offline = {"DO_NOT_TRACK": "1", "CHECKPOINT_DISABLE": "1"}
    offline["PRISMA_SCHEMA_ENGINE_BINARY"] = f"{JAVASCRIPT}/apps/schema-engine.mjs"
    path = f"{Path(JAVASCRIPT).parent}/node_modules/.bin:{os.environ['PATH']}"
    subprocess.check_call(["sh", "-ec", commands], **database.options("express", PATH=path, **offline) | {"cwd": project})


@pytest.mark.parametrize("tool", TOOLS)
def test_a_migration_tool_leaves_the_receipts_alone(tool, postgres):
    database, (commands, others) = postgres("express"), TOOLS[tool]
    database.rows("INSERT INTO onceward_receipts VALUES ('', 'ann', 'k', '', '{}', '[]', 1)")
    if not others:
        database.rows("DROP TABLE payments")
    indexes = "SELECT indexdef FROM pg_indexes WHERE tablename = 'onceward_receipts' ORDER BY 1"
    before = database.rows("TABLE onceward_receipts"), database.rows(indexes)
    run_in_a_project(database, commands)
    tables = database.rows("SELECT tablename FROM pg_tables WHERE schemaname = 'public'")
    assert {table for (table,) in tables} == {"shop", "onceward_receipts", *others}
    assert (database.rows("TABLE onceward_receipts"), database.rows(indexes)) == before


def test_prisma_creates_the_table_of_the_migration(postgres):
    database = postgres("express")
    shape = """SELECT indexdef FROM pg_indexes WHERE tablename = 'onceward_receipts' UNION SELECT concat_ws(' ', column_name,
        data_type, is_nullable) FROM information_schema.columns WHERE table_name = 'onceward_receipts' ORDER BY 1"""
    before = database.rows(shape)
    database.rows("DROP TABLE onceward_receipts")
    run_in_a_project(database, TOOLS["prisma migrate"][0])
    assert database.rows(shape) == before


def test_migrations_marks_and_wrong_functions(postgres):
    subprocess.check_call(["node", "receipts.mjs"], **postgres("express").options("express"))


def test_no_statement_follows_the_end_of_its_transaction(postgres):
    subprocess.check_call(["node", "--test-force-exit", "late-statements.mjs"], **postgres("express").options("express"))


def test_events_in_the_transactions_of_the_app(postgres):
    options = postgres("express").options("express", OTHER_DATABASE_URL=postgres("express").url)
    subprocess.check_call(["node", "--test-force-exit", "outbox.mjs"], **options)


def test_an_app_sweeps_in_the_background(postgres):
    subprocess.check_call(["node", "sweeps.mjs"], **postgres("express").options("express"))


def test_views_and_tests_of_django(postgres):
    subprocess.check_call([sys.executable, "-m", "cases_django"], **postgres("django").options("django-atomic"))


def test_sessions_of_sqlalchemy_2_0(tmp_path):
    where = ". scripts/lib.sh; pinned tests/sdk/sqlalchemy-2.0.txt"
    packages = subprocess.check_output(["bash", "-c", where], cwd=HERE.parents[2], text=True).strip()
    env = os.environ | {"PYTHONPATH": f"{packages}:{os.environ['PYTHONPATH']}"}
    version = subprocess.check_output([sys.executable, "-c", "import sqlalchemy; print(sqlalchemy.__version__)"], env=env)
    assert version.startswith(b"2.0."), "run scripts/setup clients"
    options = ["-q", "-p", "no:cacheprovider", "--basetemp", tmp_path]
    subprocess.check_call([sys.executable, "-m", "pytest", *options, HERE / "test_sessions.py"], env=env)


@pytest.mark.parametrize("setup", ["wsgi.Idempotency(str, client, account=str, database=str)", "client.sweep(session)"])
def test_a_newer_sqlalchemy_than_that_of_these_tests_causes_one_warning(setup):
    code = f"""if True:
        import sqlalchemy.orm, sys
        from onceward_client import Onceward, receipts, wsgi
        client, session = Onceward("http://fake"), sqlalchemy.orm.Session(sqlalchemy.create_engine("sqlite://"))
        session.execute(sqlalchemy.text(receipts.MIGRATION[0]))
        session.commit()
        major, minor = map(int, sqlalchemy.__version__.split(".")[:2])
        sqlalchemy.__version__ = f"{{major}}.{{minor + int(sys.argv[1])}}.99b1"
        {setup}, {setup}"""
    logs = [subprocess.check_output([sys.executable, "-c", code, newer], stderr=subprocess.STDOUT) for newer in ("0", "1", "10")]
    assert [log.count(b"not tested with SQLAlchemy") for log in logs] == [0, 1, 1]
