"""The manual's line for each ORM of JavaScript, and the frameworks on Django's ORM."""

import subprocess
import sys

import pytest
from kit import ORMS, App, at_commit, messages, name
from test_requests import DROP, assert_paid_once, assert_unpaid, forget


@pytest.mark.parametrize("kind", ORMS)
def test_an_orm_commits_all_or_nothing(kind, postgres, started):
    app = started(App(kind, postgres(kind)))
    failures = [({"then": "raise"}, 500), ({"status": 402}, 402), ({"status": 500}, 500)]
    # Drizzle's COMMIT is refused before it is sent.
    failures += [({"sql": "COMMIT"} if kind == "drizzle" else {"then": "commit"}, 500)]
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

    app.sweep()
    event = '[{"eventType": "late", "eventId": "1", "payload": {"n": 1}}]'
    app.database.rows(f"UPDATE onceward_receipts SET unsent = '{event}', expires_at = 0 WHERE key = '{ref}'")
    assert (app.sweep(), len(messages(ref))) == ({"published": 1, "refused": 0, "deleted": 1}, 2)


def test_migrations_marks_and_wrong_functions(postgres):
    subprocess.check_call(["node", "receipts.mjs"], **postgres("express").options("express"))


def test_views_and_tests_of_django(postgres):
    subprocess.check_call([sys.executable, "-m", "cases_django"], **postgres("django").options("django-atomic"))
