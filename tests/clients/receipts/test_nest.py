"""The app of docs/nestjs.md, compiled from the page's lines."""

import os
import re
import subprocess
from contextlib import suppress
from pathlib import Path

import httpx
import pytest
from kit import HERE, JAVASCRIPT, App, http, is_open, messages, name, until
from test_requests import threads


@pytest.fixture(scope="module", autouse=True)
def compiled():
    folder = Path(JAVASCRIPT, "apps/nest")
    for file, code in re.findall(r"```ts (\S+)\n(.*?)```", (HERE.parents[2] / "docs/nestjs.md").read_text(), re.DOTALL):
        (folder / file).write_text(re.sub(r'\["http://localhost.*?\]', str(os.environ["ONCEWARD_NODES"].split()), code))
    (folder / "package.json").write_text('{"type": "module"}')
    options = "--strict --skipLibCheck --module nodenext --target es2022 --experimentalDecorators --emitDecoratorMetadata"
    tsc = f"{JAVASCRIPT}/../node_modules/@typescript/native/bin/tsc"
    subprocess.check_call([tsc, *options.split(), "--types", "node", "main.ts"], cwd=folder)


def pay(app, user, key="k", amount=1):
    with suppress(httpx.TransportError):
        return http.post(f"{app.url}/payments", json={"amount": amount}, headers={"x-user": user, "idempotency-key": key})


def retry(app, user, **options):
    return until(lambda: None if is_open(answer := pay(app, user, **options)) else answer)


def payments(app):
    return [{"id": number, "amount": amount} for number, amount in app.database.rows("SELECT id, amount FROM payments")]


def announced(user):
    return [event["data"] for event in until(lambda: messages(user))]


def test_the_user_of_a_guard_has_their_own_keys_and_their_own_limit(postgres, started):
    app, ann, bob = started(App("nest", postgres("nest"))), name(), name()
    assert pay(app, "").status_code == 401
    first, again, other = retry(app, ann), retry(app, ann), retry(app, bob)
    assert (first.status_code, again.status_code, again.json()) == (201, 201, first.json())
    assert [first.json(), other.json()] == payments(app) == announced(ann) + announced(bob)
    assert retry(app, ann, amount=2).status_code == 422
    until(lambda: pay(app, ann).status_code == 429)
    assert (retry(app, bob).status_code, len(payments(app))) == (201, 2)


@pytest.mark.parametrize("own_filter", ["", "1"])
def test_a_replay_and_a_refusal_end_the_outer_interceptors_without_a_second_response(postgres, started, tmp_path, own_filter):
    app, user = started(App("nest", postgres("nest"), (tmp_path / "log").open("a"), FILTER=own_filter)), name()
    assert retry(app, user).json() == retry(app, user).json()
    assert until(lambda: (answer := pay(app, user)).status_code == 429 and answer).json()["code"] == "rate_limited"
    until(lambda: http.get(f"{app.url}/counts").json()["openRequests"] == 0)
    assert http.get(f"{app.url}/counts").json()["filterErrors"] == 0
    assert "ERROR" not in (tmp_path / "log").read_text()


def test_a_service_writes_in_the_transaction_of_the_receipt(postgres, started):
    app, user = started(App("nest", postgres("nest"))), name()
    # The database refuses this amount, so the service throws.
    assert retry(app, user, amount="many").status_code == 500
    # The process dies after the service's write, just before the receipt's.
    app.database.rows("""
        CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END';
        CREATE TRIGGER wait BEFORE UPDATE ON onceward_receipts FOR EACH ROW EXECUTE FUNCTION wait()
    """)
    with app.database.connect() as holder:
        holder.execute("SELECT pg_advisory_lock(1)")
        lost = threads.submit(pay, app, user)
        until(app.database.has_waiter)
        app.restart()
        assert (lost.result(), payments(app)) == (None, [])
    assert [retry(app, user).json()] == payments(app) == announced(user)


def test_the_limit_covers_a_stream_of_events(postgres, started, tmp_path):
    app, user = started(App("nest", postgres("nest"), (tmp_path / "log").open("a"))), name()

    def listen():
        return http.get(f"{app.url}/payments/events", headers={"x-user": user})

    first = listen()
    assert (first.headers["content-type"], first.headers["ratelimit-limit"]) == ("text/event-stream", "100")
    assert re.findall("data: (.*)", first.text) == ["first", "last"]
    refusal = until(lambda: "data: last" not in (answer := listen()).text and answer)
    assert (refusal.status_code, refusal.json()["code"]) == (429, "rate_limited")
    assert "ERROR" not in (tmp_path / "log").read_text()


def test_the_subscribers_of_the_app_see_a_payment_with_a_receipt(postgres, started):
    database = postgres("nest")
    database.rows("CREATE TABLE audit (id integer)")
    payment = retry(started(App("nest", database, AUDIT="1")), name()).json()
    assert database.rows("TABLE audit") == [(payment["id"],)]


def test_an_outer_interceptor_that_fails_after_the_handler_leaves_no_success(postgres, started):
    app, user = started(App("nest", postgres("nest"))), name()
    headers = {"x-user": user, "idempotency-key": "k", "x-fails-afterwards": "1"}
    assert http.post(f"{app.url}/payments", json={"amount": 1}, headers=headers).status_code == 500
    assert (payments(app), messages(user)) == ([], [])
    assert [retry(app, user).json()] == payments(app)
