"""Events from the transactions of a Go app, judged by the rows in the database and the messages in the cluster."""

import json
import os
import signal
import subprocess
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest
from kit import HERE, IN_GO, App, at_commit, http, messages, name, onceward, until
from test_go import built_from_readme, with_each_driver
from test_requests import DROP, WAIT, assert_unpaid, threads

FAIL, JSON = {"fail": True}, {"content-type": "application/json"}


@pytest.fixture
def relay():
    """A proxy to a node, which notes each call. `instead` takes a call's messages, and may return a status and a body."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["content-length"]))
            server.calls.append((self.path, json.loads(body)))
            reply = server.instead(json.loads(body).get("messages", []))
            if not reply:
                answer = http.post(os.environ["ONCEWARD_NODES"].split()[0] + self.path, content=body, headers=JSON)
                reply = answer.status_code, answer.content
            with suppress(OSError):
                self.wfile.write(b"HTTP/1.0 %d \r\ncontent-type: application/json\r\n\r\n%s" % reply)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.calls, server.instead, server.url = [], lambda _: None, f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@pytest.fixture
def start(postgres, started, tmp_path):
    def start(kind="golang", database=None, **variables):
        log = tmp_path / name()
        app = started(App(kind, database or postgres(kind), log.open("a"), **variables))
        app.log = log.read_text
        return app

    yield start
    assert not any("DATA RACE" in log.read_text() for log in tmp_path.glob("n*"))


def event(to, number, **more):
    return {"to": to, "payload": {"n": number}} | more


def run(app, *steps, path="steps", **headers):
    """Runs the steps of go/till/outbox.go in one transaction, and returns the id or the error of each event."""
    return http.post(f"{app.url}/{path}", json=steps, headers=headers).raise_for_status().json()


def post(app, path, ref, query="", **orders):
    """Sends a request without a key."""
    headers = {"x-user": ref} | {f"x-{name}": str(value) for name, value in orders.items()}
    with suppress(httpx.TransportError):
        return http.post(f"{app.url}/{path}?ref={ref}&{query}", headers=headers)


def numbers(account):
    return [payload["n"] for payload in reversed(messages(account))]


def is_drained(database, table="onceward_receipts"):
    return not database.rows(f"SELECT 1 FROM {table} WHERE scope = 'onceward:events'")


def numbers_when_drained(app, account):
    until(lambda: is_drained(app.database))
    return numbers(account)


def add_backlog(database, account, count, table="onceward_receipts"):
    """Adds the rows of events with the numbers from 0 on, as a killed process leaves them."""
    database.rows(f"""
        INSERT INTO {table} SELECT 'onceward:events', '{account}', (1e15::bigint + n) || '00x' || md5(random()::text), '', '',
        '[{{"eventType":"paid","eventId":"e' || n || '","payload":{{"n":' || n || '}}}}]', extract(epoch FROM now()) + 86400
        FROM generate_series(0, {count - 1}) AS n""")


@with_each_driver
def test_an_event_exists_if_and_only_if_its_transaction_and_its_savepoint_commit(kind, start):
    app, to = start(kind, CONNECTIONS="1"), name()
    run(app, event(to, 0), FAIL)
    ids = run(app, event(to, 1, id="own"), {"steps": [event(to, 2), FAIL]}, {"steps": [event(to, 3)]}, event(to, 4))
    assert numbers_when_drained(app, to) == [1, 3, 4]
    assert ids[0] == "own" and onceward.request("GET", f"/api/v1/app/{to}/msg/{ids[3]}").json()["payload"] == {"n": 4}
    # A true repeat is no reason to keep a row, but another event with the same id is.
    run(app, event(to, 1, id="own"), event(to, 5, id="own"))
    until(lambda: app.database.rows("SELECT scope FROM onceward_receipts") == [("onceward:refused",)])
    assert numbers(to) == [1, 3, 4]


@with_each_driver
def test_requests_and_jobs_need_no_key(kind, start):
    app, ref = start(kind), name()
    assert [post(app, "plain", ref, query).status_code for query in ("fail=1", "amount=5", "job=1")] == [500, 201, 202]
    until(lambda: len(messages(ref)) == 2)
    assert messages(ref)[::-1] == app.database.payments(ref)


def test_an_event_is_sent_although_its_transaction_has_outlasted_the_first_looks(start):
    app, to = start(), name()
    with app.database.connect() as holder:
        holder.execute("SELECT pg_advisory_lock(1)")
        answer = threads.submit(run, app, event(to, 0), {"sql": WAIT})
        until(app.database.has_waiter)
        # Each of these rows shows that the app has looked once more.
        for other in (name(), name(), name()):
            add_backlog(app.database, other, 1)
            assert (numbers_when_drained(app, other), numbers(to)) == ([0], [])
    answer.result()
    assert numbers_when_drained(app, to) == [0]


@with_each_driver
def test_an_invalid_event_fails_at_once_and_leaves_its_transaction_usable(kind, start):
    app, to = start(kind), name()
    wrong = [("recipient", {"to": text}) for text in ("", "é" * 128, "a\0", "a\x85")]
    wrong += [("type", {"type": "no type"}), ("ID", {"id": "no id"}), ("ID", {"id": "a" * 257})]
    wrong += [("payload", {"payload": payload}) for payload in ([], None, {"a": "x" * (2**20 - 7)})]
    longest = to + "é" * 111
    *errors, _ = run(app, *(event(to, 0) | fields for _, fields in wrong), event(longest, 1, id="a" * 256))
    assert [f"its {part}" in error for (part, _), error in zip(wrong, errors, strict=True)] == [True] * len(wrong)
    assert (numbers_when_drained(app, longest), numbers(to)) == ([1], [])


@with_each_driver
@pytest.mark.parametrize("headers", [{}, {"idempotency-key": "k"}])
def test_only_a_receipt_needs_no_database_of_the_client_and_it_publishes_to_anybody(kind, headers, start, relay):
    app, user, to = start(kind, ONLY_RECEIPTS="1", ONCEWARD_NODES=relay.url), name(), name()
    assert "Config.Database" in run(app, event(to, 0))[0]
    steps = [event(to, 1), {"steps": [event(to, 2), FAIL]}, {"steps": [event(to, 3)]}]
    steps += [event(to, number, byAttempt=True) for number in range(4, 19)]
    run(app, *steps, event(user, 0, byAttempt=True), path="optional/steps", **headers, **{"x-user": user})
    assert (numbers_when_drained(app, to), numbers(user)) == ([1, *range(3, 19)], [0])
    others = [(path, body) for path, body in relay.calls if path != "/v1/messages"]
    assert bool(others) == bool(headers) and "eventType" not in str(others)
    assert app.database.rows("SELECT key, unsent FROM onceward_receipts") == [("k", None)] * len(headers)


@pytest.mark.parametrize("kind", IN_GO)
def test_without_a_key_a_request_commits_by_the_rules_of_a_receipt(kind, start):
    app = start(kind)
    failures = [({"then": then}, 500) for then in ("raise", "commit", "say nothing", "stream and fail", "hijack")]
    failures += [({"status": status}, status) for status in (307, 402, 502)] + [({"sql": "SELECT fail(40001)"}, 409)]
    failures += [({"sql": at_commit(sql)}, status) for sql, status in [("SELECT fail(23514)", 500), (DROP, 504)]]
    # Without an account, the event has no recipient.
    for orders, status in [*failures, ({"user": ""}, 500)]:
        answer = post(app, "optional", ref := name(), **orders)
        assert (answer.status_code, "the same Idempotency-Key" in answer.text) == (status, False), orders
        until(lambda: is_drained(app.database))
        assert_unpaid(app, ref)
    ref = name()
    answers = [post(app, "optional", ref), post(app, "optional", ref, status=402, then="keep")]
    assert [answer.json() for answer in answers] == app.database.payments(ref)
    until(lambda: is_drained(app.database))
    assert (messages(ref)[::-1], app.database.rows("SELECT 1 FROM onceward_receipts")) == (app.database.payments(ref), [])
    assert app.retry(ref, path="optional").json() == app.retry(ref, path="optional").json()
    assert run(app, event(ref, 0, byAttempt=True), path="optional/steps") == [""]


@pytest.mark.parametrize("kind", IN_GO)
def test_without_a_key_the_first_flush_ends_the_transaction_and_begins_a_stream(kind, start):
    app = start(kind)
    for status, count in [(200, 1), (402, 0)]:
        headers = {"x-user": (ref := name()), "x-status": str(status)}
        with http.stream("POST", f"{app.url}/optional/stream?ref={ref}", headers=headers) as answer:
            lines = answer.iter_lines()
            assert (answer.status_code, next(lines), next(lines)) == (status, "first", "done: true published: false")
            until(lambda: is_drained(app.database))
            assert (len(paid := app.database.payments(ref)), messages(ref), f"{ref} has" in app.log()) == (count, paid, False)
        until(lambda: f"{ref} has written: true" in app.log())
    answer = post(app, "optional/stream", ref := name(), status=200, sql=at_commit("SELECT fail(40001)"))
    assert (answer.status_code, answer.json()["code"], f"{ref} has written: false" in app.log()) == (409, "in_progress", True)
    assert_unpaid(app, ref)


@pytest.mark.parametrize("kind", IN_GO)
def test_without_a_key_an_inner_layer_keeps_its_rules(kind, start):
    app = start(kind, CONNECTIONS="1")
    for path, status in [("pay", 400), ("optional/required", 400), ("optional/different", 500), ("optional/optional", 201)]:
        assert (post(app, path, ref := name()).status_code, len(app.database.payments(ref))) == (status, int(status == 201))
    assert app.retry(name(), path="optional/required").status_code == 201


@with_each_driver
def test_without_a_key_the_work_may_change_its_search_path(kind, start):
    app, ref = start(kind), name()
    check = "SELECT 1 / (current_setting(''search_path'') = ''pg_catalog'')::int"
    assert post(app, "optional", ref, sql=f"{at_commit(check)}; SET LOCAL search_path = pg_catalog").status_code == 201
    assert until(lambda: messages(ref)) == app.database.payments(ref)


@with_each_driver
def test_events_are_sent_from_the_table_of_a_tenant(kind, start):
    app, to, schema = start(kind, CONNECTIONS="1"), name(), '"Ann\'s $1"'
    app.database.rows(f"CREATE SCHEMA {schema}; CREATE TABLE {schema}.onceward_receipts (LIKE onceward_receipts INCLUDING ALL)")
    run(app, event(to, 0))
    assert numbers_when_drained(app, to) == [0]
    for number, path in enumerate(["steps", "optional/steps"], 1):
        run(app, {"sql": f"SET LOCAL search_path = {schema}"}, event(to, number), path=path)
        until(lambda: is_drained(app.database, f"{schema}.onceward_receipts"))
    assert numbers(to) == [0, 1, 2]


def test_two_serializable_processes_keep_each_accounts_order_and_none_fails(postgres, start):
    database, accounts = postgres("golang", "serializable"), [name() for _ in range(6)]
    apps = [start(kind, database) for kind in ("golang", "gin-pgx")]

    def write(to):
        for number in range(40):
            path, is_attempt = ("optional/steps", True) if number % 3 == 0 else ("steps", False)
            run(apps[number % 2], event(to, number, byAttempt=is_attempt), path=path)

    list(threads.map(write, accounts))
    assert [numbers_when_drained(apps[0], to) for to in accounts] == [list(range(40))] * 6


def test_a_sender_whose_call_is_held_up_is_overtaken_in_order(start, relay):
    slow, to, goes_on = start(ONCEWARD_NODES=relay.url), name(), threading.Event()
    relay.instead = lambda _: goes_on.wait(100) and None
    run(slow, event(to, 0))
    until(lambda: relay.calls)
    run(start("gin-pgx", slow.database), event(to, 1))
    assert numbers_when_drained(slow, to) == [0, 1]
    goes_on.set()
    run(slow, event(to, 2))
    assert numbers_when_drained(slow, to) == [0, 1, 2]


def test_a_process_that_freezes_while_it_deletes_a_page_holds_nobody_up(postgres, start):
    database, to = postgres("golang"), name()
    add_backlog(database, to, 510)
    database.rows(f"""
        CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN EXECUTE '{WAIT}'; RETURN NULL; END $$;
        CREATE TRIGGER hold AFTER DELETE ON onceward_receipts FOR EACH ROW
        WHEN (OLD.unsent LIKE '%"e0"%') EXECUTE FUNCTION hold()""")
    with database.connect() as holder:
        holder.execute("SELECT pg_advisory_lock(1)")
        frozen = start(database=database)
        until(database.has_waiter)
        frozen.signal(signal.SIGSTOP)
    assert numbers_when_drained(start(database=database), to) == list(range(510))


@with_each_driver
def test_a_backlog_of_several_pages_is_sent_without_a_write(kind, postgres, start, relay):
    database, counts = postgres(kind), {"a" + name(): 1_100, "b" + name(): 3}
    for to, count in counts.items():
        add_backlog(database, to, count)
    app = start(kind, database, ONCEWARD_NODES=relay.url)
    assert [numbers_when_drained(app, to) for to in counts] == [list(range(count)) for count in counts.values()]
    assert max(len(body["messages"]) for _, body in relay.calls) == 500
    # The short account doesn't wait for all of the long one.
    sent = [(message["account"][0], message["payload"]["n"]) for _, body in relay.calls for message in body["messages"]]
    assert sent.index(("b", 2)) < sent.index(("a", 500))


@with_each_driver
def test_the_largest_payloads_travel_in_calls_that_a_node_accepts(kind, start, relay):
    app, to = start(kind, ONCEWARD_NODES=relay.url), name()
    sizes = [999_000, 2**20, 2**20, 20]
    run(app, *({"to": to, "payload": {"n": n, "a": "<" * (size - len('{"n":0,"a":""}'))}} for n, size in enumerate(sizes)))
    assert numbers_when_drained(app, to) == [0, 1, 2, 3]
    assert {tuple(message["payload"]["n"] for message in body["messages"]) for _, body in relay.calls} == {(0, 1), (2,), (3,)}


def test_a_refused_event_holds_nobody_up_and_is_sent_once_it_is_mended(postgres, start):
    database, to = postgres("golang"), name()
    add_backlog(database, to, 6)
    for number, old, new in [(1, '"paid"', '"no type"'), (3, "[{", "[[{"), (4, "[{", "[7,{")]:
        change = f"UPDATE onceward_receipts SET unsent = replace(unsent, '{old}', '{new}')"
        database.rows(f"""{change} WHERE unsent LIKE '%"e{number}"%'""")
    app = start(database=database)
    until(lambda: is_drained(database))
    assert (app.sweep()["refused"], numbers(to), "is not published" in app.log()) == (3, [0, 2, 5, 4], True)
    assert database.rows("SELECT scope FROM onceward_receipts WHERE unsent IS NOT NULL") == [("onceward:refused",)] * 3
    database.rows("UPDATE onceward_receipts SET unsent = replace(unsent, 'no type', 'paid')")
    assert (app.sweep()["refused"], numbers(to)) == (2, [0, 2, 5, 4, 1])


def test_a_call_that_a_proxy_refuses_is_halved_and_no_half_overtakes_another(postgres, start, relay):
    database, to, is_stuck = postgres("golang"), name(), [True]

    def instead(sent):
        found = [message["payload"]["n"] for message in sent]
        if len(found) > 2 or 5 in found:
            return 413, b"too large"
        if is_stuck and 2 in found:
            return 200, json.dumps({"results": [{"status": 503}] * len(found)}).encode()

    relay.instead = instead
    add_backlog(database, to, 8)
    app = start(database=database, ONCEWARD_NODES=relay.url)
    until(lambda: "stay in their table" in app.log())
    assert numbers(to) == [0, 1]
    is_stuck.clear()
    assert numbers_when_drained(app, to) == [0, 1, 2, 3, 4, 6, 7]
    assert database.rows("SELECT scope FROM onceward_receipts") == [("onceward:refused",)]


@pytest.mark.parametrize(("status", "logged"), [(503, "status 503"), (404, "must be upgraded")])
def test_writes_succeed_while_the_cluster_is_down_or_old_and_their_events_follow(status, logged, start, relay):
    relay.instead = lambda _: (status, b"{}")
    app, ref = start(ONCEWARD_NODES=relay.url), name()
    assert [post(app, path, ref).status_code for path in ("plain", "optional")] == [201, 201]
    until(lambda: logged in app.log())
    seen = len(relay.calls)
    until(lambda: len(relay.calls) >= seen + 3)
    assert (messages(ref), app.log().count("stay in their table")) == ([], 1)
    relay.instead = lambda _: None
    until(lambda: is_drained(app.database))
    assert messages(ref)[::-1] == app.database.payments(ref)


@with_each_driver
def test_the_age_shows_what_a_kill_has_left_until_the_next_process_sends_it(kind, start, relay):
    relay.instead = lambda _: (503, b"{}")
    app, to = start(kind, ONCEWARD_NODES=relay.url), name()
    assert run(app, path="age") == 0
    run(app, event(to, 0), event(to, 1))
    app.database.rows("""UPDATE onceward_receipts SET expires_at = expires_at - 90000 WHERE unsent LIKE '%"n":0%'""")
    assert 90_000 <= run(app, path="age") < 91_000
    app.kill()
    later = start(kind, app.database)
    assert (numbers_when_drained(later, to), run(later, path="age")) == ([0, 1], 0)


def test_a_receipt_of_the_last_release_is_replayed_and_its_events_are_swept(start):
    app, ref = start(), name()
    paid = app.retry(ref).json()
    until(lambda: is_drained(app.database))
    unsent = json.dumps([{"eventType": "paid", "eventId": f"e{n}", "payload": {"ref": n}} for n in range(2)])
    app.database.rows(f"UPDATE onceward_receipts SET unsent = '{unsent}'")
    assert onceward.request("DELETE", f"/v1/idempotency/{ref}/{ref}").status_code == 204
    assert (app.retry(ref).json(), app.sweep()["refused"]) == (paid, 0)
    assert messages(ref) == [{"ref": 1}, {"ref": 0}, paid]
    assert app.database.rows("SELECT unsent FROM onceward_receipts") == [(None,)]


def test_on_a_serverless_platform_a_receipt_sends_its_events_before_the_response(start):
    app = start(K_SERVICE="till")
    for pay in (app.retry, lambda ref: post(app, "optional", ref)):
        assert pay(ref := name()).status_code == 201
        app.signal(signal.SIGSTOP)
        assert messages(ref) == app.database.payments(ref)
        app.signal(signal.SIGCONT)


def test_shutdown_gives_up_at_its_deadline_and_keeps_the_events(start, relay):
    relay.instead = lambda _: (503, b"{}")
    app = start(ONCEWARD_NODES=relay.url)
    run(app, event(name(), 0))
    assert (run(app, path="shutdown"), is_drained(app.database)) == (None, False)


def test_gorm_and_sqlx_publish_and_shutdown_sends_what_is_committed(postgres, tmp_path):
    database, other, to = postgres("golang"), postgres("golang"), name()
    program = built_from_readme(tmp_path, use=(HERE.parent / "go/readme/testdata/outbox.go").read_text())
    ended = subprocess.run([program, to], capture_output=True, text=True, **database.options("", OTHER_DATABASE_URL=other.url))
    assert (ended.returncode, is_drained(database)) == (0, True), ended.stderr
    assert [payload["by"] for payload in reversed(messages(to))] == ["gorm", "gorm", "sqlx", "receipt", "own", "own"]
