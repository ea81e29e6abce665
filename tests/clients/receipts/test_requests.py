"""Each way out of a request, judged by the rows in the database and the messages in the cluster."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from kit import App, Database, at_commit, messages, name, onceward, record, until

IN_PYTHON = ["django", "django-atomic", "django-async", "flask", "fastapi", "fastapi-async"]
ON_POSTGRES = [*IN_PYTHON, "express", "golang", "gin-pgx"]
NEED_KEY = ("express", "golang", "gin-pgx")
ALL = ON_POSTGRES + [f"{kind} on SQLite" for kind in ("django", "flask", "fastapi", "fastapi-async")]
DROP = "SELECT pg_terminate_backend(pg_backend_pid())"
WAIT = "SELECT pg_advisory_xact_lock(1)"
threads = ThreadPoolExecutor(100)


def among(kinds):
    return pytest.mark.parametrize("app", kinds, indirect=True)


@pytest.fixture(scope="module")
def apps():
    known = {}
    yield known
    for app in known.values():
        app.kill()


@pytest.fixture
def app(request, apps, postgres, tmp_path_factory):
    if request.param not in apps:
        kind, directory = request.param.split()[0], tmp_path_factory.mktemp("app")
        database = postgres(kind) if kind == request.param else Database(f"sqlite:///{directory}/till")
        if not database.is_postgres:
            database.rows("CREATE TABLE payments (id integer PRIMARY KEY, ref text, amount integer)")
            database.manage(kind, "migrate")
        apps[request.param] = App(kind, database, (directory / "log").open("a"))
        apps[request.param].log = directory / "log"
    yield apps[request.param]
    print(apps[request.param].log.read_text()[-3_000:])


@pytest.fixture
def ref():
    return name()


def assert_paid_once(app, ref, status=201, **options):
    answer = app.retry(ref, **options)
    assert answer.status_code == status, answer.text
    assert [answer.json()] == app.database.payments(ref) == until(lambda: messages(ref))


def assert_unpaid(app, ref):
    assert (app.database.payments(ref), messages(ref)) == ([], [])


def forget(ref):
    assert onceward.request("DELETE", f"/v1/idempotency/{ref}/{ref}").status_code == 204


@among(ALL)
def test_the_receipt_answers_if_the_cluster_has_lost_the_key(app, ref):
    assert_paid_once(app, ref)
    forget(ref)
    assert app.retry("other", user=ref, key=ref).status_code == 422
    assert app.retry(ref, key=f'"{ref}"').headers["idempotent-replayed"] == "true"
    assert_paid_once(app, ref)
    assert_paid_once(app, name(), key=ref)


@among(ALL)
def test_a_flood_of_copies_pays_once_for_each_key(app):
    refs = [name() for _ in range(30)]
    assert {answer.status_code for answer in threads.map(app.retry, refs * 3)} == {201}
    for ref in refs:
        assert_paid_once(app, ref)


@among(ALL)
def test_after_a_failure_the_retry_pays(app):
    failures = [({"then": "raise"}, 500), ({"status": 502}, 502), ({"event": "no event type!"}, 500)]
    # Only these require a key.
    failures += [({"then": "refuse"}, 404), ({"status": 402}, 402)] if app.kind in NEED_KEY else []
    # Gin's Recovery turns every panic into a response.
    broken_off = 500 if app.kind == "gin-pgx" else None
    failures += [({"then": "break off"}, broken_off) if app.kind in NEED_KEY else ({"then": "redirect"}, 303)]
    failures += [({"then": "raise", "path": "wide"} if "django" in app.kind else {"then": "commit"}, 500)]
    failures += [({"path": "two-sessions"}, 500)] if "fastapi" in app.kind else []
    if app.database.is_postgres:
        failures += [({"sql": "SELECT fail(40001)"}, 409), ({"sql": DROP}, 500)]
        for statement, status in [("SELECT fail(23514)", 500), ("SELECT fail(40001)", 409), (DROP, 504)]:
            failures += [({"sql": at_commit(statement)}, 500 if app.kind == "django-atomic" else status)]
    for orders, status in failures:
        answer = app.pay(ref := name(), **orders)
        assert (answer and answer.status_code) == status, orders
        assert_unpaid(app, ref)
        assert_paid_once(app, ref, path="wide" if orders.get("path") == "wide" else "pay")


@among(ALL)
@pytest.mark.parametrize("status", [402, 401])
def test_a_kept_refusal_is_committed(app, ref, status):
    app.retry(ref, status=status, then="keep")
    assert_paid_once(app, ref, status=status)


@among([kind for kind in ALL if kind not in NEED_KEY])
def test_a_refusal_leaves_its_rows_once_unless_its_status_frees_the_key(app):
    app.retry(ref := name(), status=402)
    assert_paid_once(app, ref, status=402)
    for orders, status, rows in ({"then": "refuse"}, 404, int(app.kind != "django-atomic")), ({"status": 401}, 401, 3):
        ref = name()
        assert [app.retry(ref, **orders).status_code for _ in range(3)] == [status] * 3
        assert len(app.database.payments(ref)) == rows


@among(ALL)
def test_after_a_kill_before_the_commit_the_retry_pays(app, ref):
    assert app.pay(ref, then="die") is None
    app.restart()
    assert_unpaid(app, ref)
    assert_paid_once(app, ref)


@among(ON_POSTGRES)
def test_after_a_kill_behind_the_commit_the_event_comes_with_a_retry_or_without(app):
    retried, left = name(), name()
    with app.database.connect() as holder:
        holder.execute("SELECT pg_advisory_lock(1)")
        answers = [threads.submit(app.pay, ref, sql=at_commit(WAIT)) for ref in (retried, left)]
        until(lambda: len(app.database.has_waiter()) == 2)
        app.restart()
    assert [answer.result() for answer in answers] == [None, None]
    assert_paid_once(app, retried)
    assert until(lambda: messages(left)) == app.database.payments(left)
    assert_paid_once(app, left)


@among(["django", "fastapi-async", "express", "golang", "gin-pgx"])
def test_a_frozen_transaction_keeps_its_retries_out(app, ref, started):
    other = started(App(app.kind, app.database))
    with app.database.connect() as holder:
        holder.execute("SELECT pg_advisory_lock(1)")
        first = threads.submit(other.pay, ref, sql=WAIT)
        until(app.database.has_waiter)
        other.signal(signal.SIGSTOP)
    forget(ref)
    assert app.pay(ref).status_code == 409
    other.signal(signal.SIGCONT)
    assert first.result().json() == app.retry(ref).json()
    assert_paid_once(app, ref)


@among(["django", "express", "golang", "gin-pgx"])
def test_an_attempt_that_has_lost_its_key_before_its_receipt_does_nothing(app, ref):
    # It can't tell that from a sleep during which another attempt has paid and was swept.
    with app.database.connect() as holder, holder.transaction():
        holder.execute("LOCK onceward_receipts")
        first = threads.submit(app.pay, ref)
        # The sweep may wait for the table, too.
        until(lambda: app.database.has_waiter() and record(ref, ref).get("code") != "not_found")
        forget(ref)
        holder.execute("SELECT pg_sleep(2)")
    assert first.result().status_code == 409
    assert_unpaid(app, ref)


@among(ALL)
def test_the_sweep_deletes_what_has_expired_and_a_refused_event_blocks_no_other(app, ref):
    refused = "a" + name()
    wrong = '[{"eventType": "no event type!", "eventId": "1", "payload": {}}]'
    app.database.rows(f"INSERT INTO onceward_receipts VALUES ('', '{refused}', 'k', '', '{{}}', '{wrong}', 0)")
    assert_paid_once(app, ref, path="brief")
    until(lambda: app.sweep() and not app.database.rows(f"SELECT 1 FROM onceward_receipts WHERE key = '{ref}'"))
    until(lambda: record(ref, ref).get("code") == "not_found")
    app.retry(ref, path="brief")
    until(lambda: len(messages(ref)) > 1)
    assert len(app.database.payments(ref)) == len(messages(ref)) == 2
    event = '[{"eventType": "late", "eventId": "1", "payload": {"ref": %d}}]'
    for number in (1, 2):
        app.database.rows(f"UPDATE onceward_receipts SET unsent = '{event % number}', expires_at = 9e9 WHERE key = '{ref}'")
        assert (app.sweep()["refused"], len(messages(ref))) == (1, 3)


@among(["django-atomic", "fastapi", "fastapi-async"])
def test_without_a_receipt_no_success_is_stored_before_its_commit(app, ref):
    assert app.pay(ref, path="plain", plain=1, sql=at_commit("SELECT fail(23514)")).status_code == 500
    assert app.retry(ref, path="plain", plain=1).status_code == 500
    assert_unpaid(app, ref)
    assert_paid_once(app, name(), path="plain", plain=1)


@among(["django-atomic"])
def test_without_a_receipt_a_view_that_is_fenced_during_its_commit_says_so(app, ref):
    with app.database.connect() as holder:
        holder.execute("SELECT pg_advisory_lock(1)")
        first = threads.submit(app.pay, ref, path="plain", sql=at_commit(WAIT))
        until(app.database.has_waiter)
        forget(ref)
    assert (first.result().status_code, first.result().json()["code"]) == (409, "in_progress")


@among(["django-atomic"])
@pytest.mark.parametrize("path", ["pay", "plain"])
def test_a_testcase_of_django_gets_replays_although_it_never_commits(app, ref, path):
    code = f"""if True:
        from django.test import TestCase
        class Case(TestCase):
            def runTest(self):
                pay = lambda: self.client.post("/{path}?ref={ref}", headers={{"x-user": "{ref}", "idempotency-key": "k"}})
                print(pay().status_code, pay()["idempotent-replayed"])
        __import__("unittest").TestSuite([Case()]).debug()
    """
    assert (app.database.manage(app.kind, "shell", "--no-imports", "-c", code), app.database.payments(ref)) == ("201 true\n", [])


@among(["django", "flask", "express", "golang", "gin-pgx"])
def test_without_the_table_nothing_runs(app, ref):
    app.database.rows("ALTER TABLE onceward_receipts RENAME TO away")
    answer = app.pay(ref)
    app.database.rows("ALTER TABLE away RENAME TO onceward_receipts")
    # Go's log escapes quotes.
    assert answer.status_code == 503 and '"onceward_receipts" does not exist' in app.log.read_text().replace("\\", "")
    assert_paid_once(app, ref)
