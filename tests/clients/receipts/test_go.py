"""What only the client for Go has to show. test_requests.py and test_faults.py also run its application."""

import json
import re
import subprocess
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection

import httpx
import pytest
from kit import HERE, IN_GO, App, Process, at_commit, free_port, http, is_open, messages, name, record, until
from test_requests import WAIT, assert_paid_once, assert_unpaid, forget, threads

with_each_driver = pytest.mark.parametrize("kind", ["golang", "gin-pgx"])


@pytest.mark.parametrize(("crashing", "other"), [("golang", "express"), ("express", "golang")])
def test_go_and_javascript_sweep_and_replay_each_others_rows(crashing, other, postgres, started):
    database, refs = postgres(crashing), [name(), name()]
    database.manage(other, "migrate")
    first, second = started(App(crashing, database)), started(App(other, database))
    with database.connect() as holder:
        holder.execute("SELECT pg_advisory_lock(1)")
        answers = [threads.submit(first.pay, ref, sql=at_commit(WAIT)) for ref in refs]
        until(lambda: len(database.has_waiter()) == 2)
        first.kill()
    assert [answer.result() for answer in answers] == [None, None]
    swept, retried = refs
    assert_paid_once(second, retried)
    assert until(lambda: database.payments(swept))
    assert (second.sweep()["refused"], messages(swept)) == (0, database.payments(swept))
    assert database.rows("SELECT key FROM onceward_receipts WHERE unsent IS NOT NULL") == []
    assert_paid_once(second, swept)


def test_an_app_sweeps_without_a_request(postgres, started):
    database, ref = postgres("golang"), name()
    unsent = json.dumps([{"eventType": "paid", "eventId": "1", "payload": {"ref": ref}}])
    database.rows(f"INSERT INTO onceward_receipts VALUES ('', '{ref}', 'k', '-', '{{}}', '{unsent}', 0)")
    started(App("golang", database))
    assert until(lambda: messages(ref)) == [{"ref": ref}]
    until(lambda: not database.rows("SELECT 1 FROM onceward_receipts"))


@with_each_driver
def test_a_sweep_skips_the_rows_of_a_frozen_one(kind, postgres, started):
    database, ref = postgres(kind), name()
    for key in ("locked", "open"):
        unsent = json.dumps([{"eventType": "paid", "eventId": key, "payload": {}}])
        database.rows(f"INSERT INTO onceward_receipts VALUES ('', '{ref}', '{key} unsent', '-', '{{}}', '{unsent}', 0)")
        database.rows(f"INSERT INTO onceward_receipts VALUES ('', '{ref}', '{key} expired', '-', '{{}}', NULL, 0)")
    with database.connect() as frozen, frozen.transaction():
        frozen.execute("SELECT 1 FROM onceward_receipts WHERE key LIKE 'locked%' FOR UPDATE")
        app = started(App(kind, database))
        until(lambda: database.has_waiter() or not database.rows("SELECT 1 FROM onceward_receipts WHERE key LIKE 'open%'"))
        assert database.rows("SELECT key FROM onceward_receipts ORDER BY key") == [("locked expired",), ("locked unsent",)]
    app.sweep()
    until(lambda: not database.rows("SELECT 1 FROM onceward_receipts"))
    assert messages(ref) == [{}, {}]


def test_behind_middleware_for_the_whole_app_a_layer_with_a_receipt_fails(postgres, started, tmp_path):
    app, ref = started(App("golang", postgres("golang"), (tmp_path / "log").open("a"), OUTER="Idempotency-Key")), name()
    assert (app.retry(ref).status_code, record(ref, ref).get("code")) == (500, "not_found")
    assert_unpaid(app, ref)
    assert re.search("When.*Database", (tmp_path / "log").read_text())


@with_each_driver
def test_no_statement_runs_after_the_end_of_its_transaction(kind, postgres, started, tmp_path):
    app, ref = started(App(kind, postgres(kind), (tmp_path / "log").open("a"))), name()
    for path in ("pay", "task") * 5:
        assert app.retry(ref, path=path, then="straggle").status_code == 500
    until(lambda: (tmp_path / "log").read_text().count("the straggler has ended") == 10)
    assert_unpaid(app, ref)


@with_each_driver
def test_no_receipt_commits_before_its_handler_has_returned(kind, postgres, started):
    app, ref = started(App(kind, postgres(kind))), name()
    for then in ("stream and fail", "hijack"):
        answer = app.pay(ref, then=then)
        assert (answer and answer.status_code, app.database.payments(ref)) == (500, [])
    assert_paid_once(app, ref, then="stream")
    assert app.retry(ref).json()["code"] == "answer_not_kept"


@with_each_driver
def test_no_receipt_commits_after_its_deadline(kind, postgres, started):
    app, ref = started(App(kind, postgres(kind))), name()
    assert (app.retry(ref, path="late", then="linger").status_code, app.database.payments(ref)) == (500, [])
    assert_paid_once(app, ref)


@with_each_driver
def test_once_commits_with_its_receipt_or_not_at_all(kind, postgres, started):
    app, ref = started(App(kind, postgres(kind))), name()
    for then, status in [("raise", 500), ("commit", 500), ("break off", None)]:
        answer = app.pay(ref, path="task", then=then)
        assert (answer and answer.status_code, app.database.payments(ref)) == (status, [])
    paid = app.pay(ref, path="task").json()
    forget(ref)
    assert [app.pay(ref, path="task").json()] == [paid] == app.database.payments(ref) == until(lambda: messages(ref))


@pytest.mark.parametrize("kind", IN_GO)
def test_a_handler_without_a_status_commits_nothing_and_reports_no_success(kind, postgres, started, tmp_path):
    app = started(App(kind, postgres(kind), (tmp_path / "log").open("a")))
    for path, orders, status in [
        ("pay", {"then": "say nothing"}, 500),
        ("pay", {"then": "reset"}, None if kind == "golang" else 500),
        ("echo-with-own-adapter", {"then": "say nothing"}, 500),
        ("echo-with-own-writer", {"then": "declare a length"}, 500),
        ("gin-with-own-writer", {"then": "declare a length"}, 503),
    ]:
        answer = app.pay(ref := name(), path=path, **orders)
        assert (answer and answer.status_code) == status, (path, orders)
        assert_unpaid(app, ref)
        assert_paid_once(app, ref)
    assert_paid_once(app, name(), path="echo-with-own-adapter")
    assert "oncewardgin.Wrap" in (tmp_path / "log").read_text()
    assert "seen no status" in (tmp_path / "log").read_text()


@with_each_driver
@pytest.mark.parametrize("then", ["go on", "ignore the context"])
def test_handlers_that_exhaust_their_pool_end_once_their_callers_have_left(kind, then, postgres, started, tmp_path):
    log, refs = tmp_path / "log", [name() for _ in range(12)]
    app = started(App(kind, postgres(kind), log.open("a"), CONNECTIONS="4"))
    # This holds the handlers back until they have all connections.
    gather = "SELECT pg_advisory_xact_lock_shared(1)"
    with ExitStack() as callers:
        with app.database.connect() as holder:
            holder.execute("SELECT pg_advisory_lock(1)")
            for ref in refs:
                caller = callers.enter_context(closing(HTTPConnection(app.url.removeprefix("http://"))))
                headers = {"x-user": ref, "idempotency-key": ref, "x-then": then, "x-sql": gather}
                caller.request("POST", f"/greedy?ref={ref}", headers=headers)
            until(lambda: len(app.database.has_waiter()) == 4)
        until(lambda: "the pool of a Database is exhausted" in log.read_text())
        assert "rolled back" not in log.read_text()
    until(lambda: "its caller has left, and the pool of its Database is exhausted" in log.read_text())
    for ref in refs:
        assert_paid_once(app, ref, path="greedy", sql="SELECT 1")


@with_each_driver
def test_work_may_change_its_role_and_its_search_path(kind, postgres, started):
    database, role = postgres(kind), name()
    database.rows(f"CREATE ROLE {role}")
    app = started(App(kind, database))
    # A deferred trigger still runs under the work's settings.
    for setting, value in (("role", role), ("search_path", "pg_catalog")):
        check = f"SELECT 1 / (current_setting(''{setting}'') = ''{value}'')::int"
        assert_paid_once(app, name(), sql=f"{at_commit(check)}; SET LOCAL {setting} = {value}")
    assert_paid_once(app, name(), sql="RESET ALL")


@with_each_driver
def test_once_without_a_database_has_no_transaction(kind, postgres, started, tmp_path):
    app = started(App(kind, postgres(kind), (tmp_path / "log").open("a")))
    assert_paid_once(app, name(), then="nest")
    assert "nested work has a transaction: false" in (tmp_path / "log").read_text()


def test_copies_batches_and_savepoints_of_pgx_belong_to_the_receipt(postgres, started):
    app, ref = started(App("gin-pgx", postgres("gin-pgx"), CONNECTIONS="1")), name()

    def rows():
        return app.database.rows(f"SELECT amount FROM payments WHERE ref = '{ref}' ORDER BY amount")

    assert (app.retry(ref, then="leave rows open").status_code, rows()) == (500, [])
    assert (app.retry(ref, then="use pgx", status=402).status_code, rows()) == (402, [])
    for _ in range(2):
        assert (app.retry(ref, then="use pgx").status_code, rows()) == (201, [(1,), (2,), (3,), (4,), (None,)])


def built_from_readme(directory, *files, use=""):
    """Builds a program of the README's blocks of these names. `use` has their imports and their `main`, if they lack those."""
    root = HERE.parents[2]
    blocks = dict(re.findall(r"```go (\S+)\n(.*?)```", (root / "clients/go/README.md").read_text(), re.DOTALL))
    (directory / "main.go").write_text(use + "".join(blocks[file] for file in files))
    subprocess.check_call([root / "scripts/with-go", "go", "build", "-race", "-o", "program", "main.go"], cwd=directory)
    return directory / "program"


def test_the_service_of_the_readme_pays_once(postgres, started, tmp_path):
    database, port, key = postgres("golang"), free_port(), name()
    database.rows("DROP TABLE onceward_receipts")
    started(Process([built_from_readme(tmp_path, "service.go")], **database.options("", PORT=str(port))))

    def pay(amount, password="secret"):
        with suppress(httpx.ConnectError):
            url, headers = f"http://127.0.0.1:{port}/payments", {"idempotency-key": key}
            answer = http.post(url, json={"amount": amount}, headers=headers, auth=("ann", password))
            return None if is_open(answer) else answer

    assert [until(lambda: pay(5, "wrong")).status_code, until(lambda: pay(-5)).status_code] == [401, 400]
    paid = {"id": 1, "amount": 5}
    event = {"type": "payment.created", "data": paid}
    assert [until(lambda: pay(5)).json() for _ in range(2)] == [paid] * 2
    assert database.rows("SELECT id, amount FROM payments") == [(1, 5)] and until(lambda: event in messages("ann"))


def test_the_recipes_of_the_readme_commit_with_their_receipts_or_not_at_all(postgres, tmp_path):
    database, use = postgres("golang"), (HERE.parent / "go/readme/testdata/recipes.go").read_text()
    subprocess.check_call([built_from_readme(tmp_path, "gorm.go", "sqlx.go", "echo.go", use=use), name()], **database.options(""))
    assert database.rows("SELECT ref, amount FROM payments ORDER BY 1, 2") == [("gorm", 1), ("gorm", 2), ("sqlx", 1), ("sqlx", 2)]
