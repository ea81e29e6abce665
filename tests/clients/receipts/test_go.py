"""What only the client for Go has to show. test_requests.py and test_faults.py also run its application."""

import pytest
from kit import App, at_commit, http, messages, name, until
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
    assert until(lambda: database.payments(swept)) and messages(swept) == []
    assert (second.sweep()["published"], messages(swept)) == (1, database.payments(swept))
    assert database.rows("SELECT key FROM onceward_receipts WHERE unsent IS NOT NULL") == []
    assert_paid_once(second, swept)


def test_behind_middleware_for_the_whole_app_the_inner_layer_has_a_receipt(postgres, started, tmp_path):
    app = started(App("golang", postgres("golang"), (tmp_path / "log").open("a"), OUTER="Idempotency-Key"))
    for then, status in [("raise", 500), ("refuse", 404), ("die", None)]:
        answer = app.pay(ref := name(), then=then)
        assert (answer and answer.status_code, (tmp_path / "log").read_text().count("two layers")) == (status, 1)
        if answer is None:
            app.restart()
        assert_unpaid(app, ref)
        assert_paid_once(app, ref)


def test_the_inner_layer_takes_the_key_from_the_header_of_the_outer_one(postgres, started):
    app, ref = started(App("golang", postgres("golang"), OUTER="X-Key")), name()
    assert http.post(f"{app.url}/pay?ref={ref}", headers={"x-user": ref, "x-key": ref}).status_code == 201
    assert app.database.rows("SELECT key FROM onceward_receipts") == [(ref,)]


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
