"""What only the client for Go has to show. test_requests.py and test_faults.py also run its application."""

import json
import re

import pytest
from kit import App, at_commit, messages, name, record, until
from test_requests import WAIT, assert_paid_once, assert_unpaid, forget, threads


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


def test_a_sweep_skips_the_rows_of_a_frozen_one(postgres, started):
    database, ref = postgres("golang"), name()
    for key in ("locked", "open"):
        unsent = json.dumps([{"eventType": "paid", "eventId": key, "payload": {}}])
        database.rows(f"INSERT INTO onceward_receipts VALUES ('', '{ref}', '{key} unsent', '-', '{{}}', '{unsent}', 0)")
        database.rows(f"INSERT INTO onceward_receipts VALUES ('', '{ref}', '{key} expired', '-', '{{}}', NULL, 0)")
    with database.connect() as frozen, frozen.transaction():
        frozen.execute("SELECT 1 FROM onceward_receipts WHERE key LIKE 'locked%' FOR UPDATE")
        app = started(App("golang", database))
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


def test_no_statement_runs_after_the_end_of_its_transaction(postgres, started, tmp_path):
    app, ref = started(App("golang", postgres("golang"), (tmp_path / "log").open("a"))), name()
    for path in ("pay", "task") * 5:
        assert app.retry(ref, path=path, then="straggle").status_code == 500
    until(lambda: (tmp_path / "log").read_text().count("the straggler has ended") == 10)
    assert_unpaid(app, ref)


def test_no_receipt_commits_before_its_handler_has_returned(postgres, started):
    app, ref = started(App("golang", postgres("golang"))), name()
    for then in ("stream and fail", "hijack"):
        answer = app.pay(ref, then=then)
        assert (answer and answer.status_code, app.database.payments(ref)) == (500, [])
    assert_paid_once(app, ref, then="stream")
    assert app.retry(ref).json()["code"] == "answer_not_kept"


def test_no_receipt_commits_after_its_deadline(postgres, started):
    app, ref = started(App("golang", postgres("golang"))), name()
    assert (app.retry(ref, path="late", then="linger").status_code, app.database.payments(ref)) == (500, [])
    assert_paid_once(app, ref)


def test_once_commits_with_its_receipt_or_not_at_all(postgres, started):
    app, ref = started(App("golang", postgres("golang"))), name()
    for then, status in [("raise", 500), ("commit", 500), ("break off", None)]:
        answer = app.pay(ref, path="task", then=then)
        assert (answer and answer.status_code, app.database.payments(ref)) == (status, [])
    paid = app.pay(ref, path="task").json()
    forget(ref)
    assert [app.pay(ref, path="task").json()] == [paid] == app.database.payments(ref)
