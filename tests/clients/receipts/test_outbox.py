"""Python's `publish` with a `transaction`: an event exists if and only if its transaction commits."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import count

import httpx
import psycopg
import pytest
from kit import HERE, App, Database, at_commit, free_port, http, messages, name, onceward, until
from sqlalchemy import StaticPool, create_engine, event, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from wallets import Shop

from onceward_client import AsyncOnceward, Onceward, Unavailable, receipts
from onceward_client.testing import FakeCluster

NODES = os.environ["ONCEWARD_NODES"].split()
UNSENT = "SELECT scope, account FROM onceward_receipts WHERE unsent IS NOT NULL"
both = pytest.mark.parametrize("database", ["postgresql", "sqlite"], indirect=True)


@pytest.fixture(scope="module")
def shared(postgres):
    return postgres("flask")


@pytest.fixture
def database(request, shared, tmp_path):
    if getattr(request, "param", "") == "sqlite":
        own = Database(f"sqlite:///{tmp_path}/db")
        for statement in *receipts.MIGRATION, "CREATE TABLE payments (id integer PRIMARY KEY, ref text, amount integer)":
            own.rows(statement)
        return own
    shared.rows("DELETE FROM onceward_receipts")
    return shared


@pytest.fixture
def engine(database):
    yield (made := engine_of(database))
    made.dispose()


@pytest.fixture
def client(engine):
    with Onceward(NODES, deadline=100) as made:
        yield made


@pytest.fixture(autouse=True)
def no_sweep_helps(monkeypatch):
    """Only a commit starts a round, unless a test asks for the first sweep."""
    monkeypatch.setattr("onceward_client.receipts._sweeper.TICK", 1_000)
    monkeypatch.setattr("onceward_client.receipts._sweeper.SWEEP_EVERY", 1_000)


@pytest.fixture
def first_sweep(no_sweep_helps, monkeypatch):
    monkeypatch.setattr("onceward_client.receipts._sweeper.TICK", 0.05)


def engine_of(database, **options):
    return create_engine(database.url.replace("postgresql", "postgresql+psycopg"), **options)


def async_engine_of(database):
    return create_async_engine(database.url.replace("postgresql", "postgresql+asyncpg").replace("sqlite", "sqlite+aiosqlite", 1))


def numbers(account):
    """In the order in which the cluster has numbered them."""
    return [payload["n"] for payload in reversed(messages(account))]


def assert_sent(database, account, expected):
    until(lambda: not database.rows(UNSENT))
    assert numbers(account) == expected


def leave(database, account, events, table="onceward_receipts", age=0):
    """Leaves rows as a process does that is killed after its commit."""
    with database.connect() as connection:
        for number, fields in enumerate(events):
            unsent = json.dumps([{"eventType": "paid", "eventId": name(), "payload": {"n": number}} | fields])
            now = "extract(epoch FROM now())" if database.is_postgres else "unixepoch()"
            row = f"'onceward:events', '{account}', '{number:018}x{uuid.uuid4().hex}', '', '', '{unsent}', {now} + 86400 - {age}"
            connection.execute(f"INSERT INTO {table} VALUES ({row})")


class Proxy(httpx.HTTPTransport):
    """Records the messages of each call. `respond` gets them, and may respond in the place of the node."""

    def __init__(self, respond=lambda _: None):
        super().__init__()
        self.respond, self.calls = respond, []

    def handle_request(self, request):
        self.calls.append(sent := json.loads(request.content).get("messages"))
        return self.respond(sent) or super().handle_request(request)


def python(database, code, account):
    start = f"""if True:
        import os, signal, sys
        from sqlalchemy import create_engine, text
        from onceward_client import Onceward
        account = {account!r}
        nodes, engine = {NODES}, create_engine({engine_of(database).url.render_as_string(False)!r})
    """
    return [sys.executable, "-c", start + code]


@both
@pytest.mark.parametrize("kind", ["session", "scoped", "connection"])
def test_only_what_is_committed_is_sent(database, engine, client, kind):
    account = name()
    sessions = {"session": Session(engine), "scoped": scoped_session(sessionmaker(engine))}
    with closing(engine.connect() if kind == "connection" else sessions[kind]) as own:
        ids = [client.publish(account, "paid", {"n": 0}, transaction=own)]
        own.rollback()
        for number in 1, 2, 3:
            ids.append(client.publish(account, "paid", {"n": number}, transaction=own))
            with suppress(KeyError), own.begin_nested():
                client.publish(account, "paid", {"n": -number}, transaction=own, event_id=number)
                if number != 2:
                    raise KeyError
            if number > 1:
                own.commit()
        assert_sent(database, account, [1, 2, -2, 3])
    stored = onceward.request("GET", f"/api/v1/app/{account}/msg").json()["data"]
    assert [one["eventId"] for one in reversed(stored)] == [*ids[1:3], "2", ids[3]]


@both
@pytest.mark.parametrize("kind", ["session", "connection", "blocking"])
def test_the_async_client_sends_what_is_committed(database, engine, kind):
    async def run():
        async with AsyncOnceward(NODES, deadline=100) as client:
            own = Session(engine) if kind == "blocking" else AsyncSession(pool) if kind == "session" else await pool.connect()
            for number, end in enumerate([own.commit, own.rollback, own.commit, own.close]):
                await client.publish(account, "paid", {"n": number}, transaction=own)
                await (asyncio.to_thread(end) if kind == "blocking" else end())
            await asyncio.to_thread(assert_sent, database, account, [0, 2])
            assert await client.unsent_age(pool) == 0
        await pool.dispose()

    account, pool = name(), async_engine_of(database)
    asyncio.run(run())


def test_the_round_waits_for_a_slow_commit(database, engine, client):
    account, other = name(), name()
    with database.connect() as holder, engine.connect() as connection, ThreadPoolExecutor() as threads:
        holder.execute("SELECT pg_advisory_lock(1)")
        connection.execute(text(f"INSERT INTO payments DEFAULT VALUES; {at_commit('SELECT pg_advisory_xact_lock(1)')}"))
        client.publish(account, "paid", {"n": 1}, transaction=connection)
        committing = threads.submit(connection.commit)
        until(database.has_waiter)
        with engine.begin() as quick:
            client.publish(other, "paid", {"n": 2}, transaction=quick)
        assert_sent(database, other, [2])
        holder.execute("SELECT pg_advisory_unlock(1)")
        committing.result()
        assert_sent(database, account, [1])


def test_a_session_that_joins_a_transaction_sends_at_its_real_commit(database, engine, client, monkeypatch):
    monkeypatch.delenv("PYTEST_CURRENT_TEST")
    account = name()
    with engine.connect() as connection:
        for number, end in enumerate([connection.rollback, connection.commit]):
            connection.begin()
            with Session(connection, join_transaction_mode="create_savepoint") as session, session.begin():
                client.publish(account, "paid", {"n": number}, transaction=session)
            end()
    assert_sent(database, account, [1])


@both
def test_a_mistake_fails_before_any_statement(database, engine, client):
    statements, good = [], {"app": "ann", "event_type": "paid", "payload": {}}
    event.listen(engine, "before_cursor_execute", lambda *given: statements.append(given[2]))
    wrong = [{"app": app} for app in ("", None, "a\n", "é" * 128, "\ud800")] + [{"event_type": "a b"}, {"event_id": "a b"}]
    wrong += [{"payload": payload} for payload in ([], {"n": float("nan")}, {"n": object()}, {"n": "x" * (1 << 20)})]
    with Session(engine) as session:
        for change in wrong:
            with pytest.raises((TypeError, ValueError)):
                client.publish(**good | change, transaction=session)
    for given in engine, sessionmaker(engine), engine.pool:
        with pytest.raises(TypeError, match="must be a session or a connection"):
            client.publish(**good, transaction=given)
    with pytest.raises(TypeError, match="needs an AsyncOnceward"):
        client.publish(**good, transaction=AsyncSession(async_engine_of(database)))
    autocommit = engine.execution_options(isolation_level="AUTOCOMMIT")
    for given in Session(autocommit), autocommit.connect():
        with given, pytest.raises(RuntimeError, match="AUTOCOMMIT"):
            client.publish(**good, transaction=given)
    assert statements == []
    with Session(engine) as session:
        client.publish(**good, transaction=session)
        statements.clear()
        client.publish(**good, transaction=session)
    assert [statement.split()[0] for statement in statements] == ["INSERT"]


@both
def test_a_backlog_and_large_payloads_keep_their_order(database, engine):
    accounts, proxy = sorted(name() for _ in range(3)), Proxy()
    large = {"text": "é" * ((1 << 19) - 9)}
    with Onceward(NODES, deadline=100, transport=proxy) as client, engine.begin() as connection:
        for number in range(1_100):
            client.publish(accounts[number < 1_050], "paid", {"n": number}, transaction=connection)
        for number in range(4):
            client.publish(accounts[2], "paid", {"n": number} | (large if number else {}), transaction=connection)
    assert [numbers(account) for account in accounts] == [[*range(1_050, 1_100)], [*range(1_050)], [0, 1, 2, 3]]
    assert (max(map(len, proxy.calls)), len(proxy.calls) < 10, database.rows(UNSENT)) == (500, True, [])


def test_order_holds_while_another_process_is_frozen_in_its_round(database, engine, client):
    account, has_read, may_go_on = name(), threading.Event(), threading.Event()
    with Onceward(NODES, deadline=100, transport=Proxy(lambda _: has_read.set() or not may_go_on.wait(100))) as frozen:
        with engine.begin() as connection:
            frozen.publish(account, "paid", {"n": 1}, transaction=connection)
        assert has_read.wait(100)
        with engine.begin() as connection:
            client.publish(account, "paid", {"n": 2}, transaction=connection)
        assert_sent(database, account, [1, 2])
        may_go_on.set()
    assert numbers(account) == [1, 2]


def test_order_holds_across_processes(database):
    account, code = name(), """
        client = Onceward(nodes, deadline=100)
        for _ in range(150):
            with engine.connect() as lock:
                lock.execute(text("SELECT pg_advisory_xact_lock(2)"))
                with engine.begin() as connection:
                    number = connection.scalar(text("INSERT INTO payments (ref) VALUES (:ref) RETURNING id"), {"ref": account})
                    client.publish(account, "paid", {"n": number}, transaction=connection)
    """
    processes = [subprocess.Popen(python(database, code, account)) for _ in range(2)]
    assert [process.wait(200) for process in processes] == [0, 0]
    assert numbers(account) == sorted(payment["id"] for payment in database.payments(account)) != []


def test_serializable_transactions_do_not_meet(postgres, client):
    database, account = postgres("flask", "serializable"), name()
    with (engine := engine_of(database)).connect() as first, engine.connect() as second:
        for number in range(0, 40, 4):
            for place, connection in enumerate([first, second, first, second]):
                client.publish(account, "paid", {"n": number + place}, transaction=connection)
            first.commit()
            second.commit()
    until(lambda: not database.rows(UNSENT))
    assert sorted(numbers(account)) == [*range(40)]


@both
def test_a_refused_event_holds_nobody_up(database, engine, client, caplog):
    leave(database, account := name(), [{}, {"eventType": "no type!"}, {}], age=100)
    with engine.begin() as connection:
        client.publish(account, "paid", {"n": 3}, transaction=connection)
    until(lambda: database.rows(UNSENT) == [("onceward:refused", account)])
    assert (numbers(account), caplog.text.count("is not published")) == ([0, 2, 3], 1)
    assert (client.sweep(engine), 99 <= client.unsent_age(engine) < 1_000) == (receipts.Swept(refused=1), True)
    database.rows("UPDATE onceward_receipts SET unsent = replace(unsent, 'no type!', 'paid')")
    assert (client.sweep(engine).published, client.unsent_age(engine), numbers(account)) == (1, 0, [0, 2, 3, 1])


def test_a_call_that_is_too_large_is_halved_in_order(database, engine):
    def respond(sent):
        if len(sent) > 2 or sent[-1]["payload"]["n"] == 7:
            return httpx.Response(413)
        return httpx.Response(200, json={"results": [{"status": 503}] * len(sent)}) if next(calls) == 1 else None

    calls = count()
    leave(database, account := name(), [{}] * 8)
    with Onceward(NODES, deadline=100, transport=Proxy(respond)) as client:
        with pytest.raises(Unavailable):
            client.sweep(engine)
        assert numbers(account) == [0, 1]
        assert (client.sweep(engine), numbers(account)) == (receipts.Swept(published=5, refused=1), [*range(7)])


@pytest.mark.parametrize(("status", "told"), [(503, "status 503"), (404, "upgrade the nodes")])
def test_the_write_succeeds_in_an_outage_which_is_logged_once(database, engine, caplog, monkeypatch, status, told):
    monkeypatch.setattr("onceward_client.receipts._sweeper.RETRY_AFTER", 0.05)
    account, proxy = name(), Proxy(lambda _: httpx.Response(status))
    with Onceward(NODES, deadline=0.5, transport=proxy) as client:
        with engine.begin() as connection:
            client.publish(account, "paid", {"n": 1}, transaction=connection)
        until(lambda: len(proxy.calls) > 20)
        proxy.respond = lambda _: None
        assert_sent(database, account, [1])
    assert caplog.text.count(told) == 1


@pytest.mark.parametrize("end", ["", "client.close()", "del client; import gc; gc.collect()"])
def test_a_script_sends_before_it_ends(database, end):
    account, code = name(), f"""
        client = Onceward([node.replace("127.0.0.1", "localhost") for node in nodes], deadline=100)
        with engine.begin() as connection:
            client.publish(account, "paid", dict(n=1), transaction=connection)
        {end}
    """
    subprocess.run(python(database, code, account), check=True, timeout=200)
    assert (numbers(account), database.rows(UNSENT)) == ([1], [])


def test_a_loop_sends_before_it_ends(database):
    async def run():
        async with pool.begin() as connection:
            await AsyncOnceward(NODES, deadline=100).publish(account, "paid", {"n": 1}, transaction=connection)

    account, pool = name(), async_engine_of(database)
    asyncio.run(run())
    assert (numbers(account), database.rows(UNSENT)) == ([1], [])


@pytest.mark.parametrize("end", ["", "os.kill(os.getpid(), signal.SIGKILL)"], ids=["exit", "kill"])
def test_the_option_database_sends_what_a_process_has_left(database, first_sweep, end):
    account, code = name(), f"""
        with engine.begin() as connection:
            Onceward(["127.0.0.1:{free_port()}"], deadline=0.2).publish(account, "paid", dict(n=1), transaction=connection)
        {end}
    """
    ended = subprocess.run(python(database, code, account), timeout=200, stderr=subprocess.PIPE, text=True)
    assert (ended.returncode, database.rows(UNSENT)) == (-signal.SIGKILL if end else 0, [("onceward:events", account)])
    assert ("they stay in the database" in ended.stderr) == (not end)
    with Onceward(NODES, database=engine_of(database, connect_args={"application_name": account})):
        assert_sent(database, account, [1])
        # A server may yet fork, and its workers must not inherit a connection.
        until(lambda: not database.rows(f"SELECT 1 FROM pg_stat_activity WHERE application_name = '{account}'"))


@both
def test_the_option_database_takes_each_kind(database, engine, first_sweep):
    async def run(given):
        async with AsyncOnceward(NODES, database=given):
            await asyncio.to_thread(assert_sent, database, account, [0])
        await pool.dispose()

    pool = async_engine_of(database)
    for given in sessionmaker(engine), Session(engine), scoped_session(sessionmaker(engine)):
        leave(database, account := name(), [{}])
        with Onceward(NODES, database=given):
            assert_sent(database, account, [0])
    for given in pool, async_sessionmaker(pool), engine:
        leave(database, account := name(), [{}])
        asyncio.run(run(given))
    with pytest.raises(TypeError, match="an engine, a sessionmaker or a session"):
        Onceward(NODES, database=engine.pool)


def test_rows_of_version_0_8_0_share_the_table(database, engine, client):
    account, exact = name(), "12345678901234567890.000000000000000001"
    events = ", ".join(f'{{"eventType": "paid", "payload": {{"n": {n}, "x": {exact}}}, "eventId": "{n}"}}' for n in (1, 2))
    database.rows(f"INSERT INTO onceward_receipts VALUES ('', '{account}', 'k', 'f', '{{}}', '[{events}]', 9e9)")
    # Its sweep publishes the row of an event, and leaves it to expire.
    leave(database, account, [{}], age=90_000)
    database.rows("UPDATE onceward_receipts SET unsent = NULL WHERE scope <> ''")
    assert (client.sweep(engine), numbers(account)) == (receipts.Swept(published=2, deleted=1), [1, 2])
    assert exact in onceward.request("GET", f"/api/v1/app/{account}/msg").text


@pytest.mark.parametrize("way", ["search path", "translated"])
def test_a_tenants_events_are_sent_from_its_table(postgres, client, way):
    database, account, table = postgres("flask"), name(), '"a b:c".onceward_receipts'
    database.rows(f"""CREATE SCHEMA "a b:c"; SET search_path = "a b:c"; {"; ".join(receipts.MIGRATION)}""")
    engine = engine_of(database)
    if way == "translated":
        database.rows("CREATE SCHEMA other; ALTER TABLE onceward_receipts SET SCHEMA other")
        tenant = engine = engine.execution_options(schema_translate_map={None: "a b:c"})
    else:
        tenant = engine_of(database, connect_args={"options": r'-c search_path="a\ b:c"'})
    with Session(engine) as session, session.begin():
        if way == "search path":
            session.connection().exec_driver_sql('SET LOCAL search_path = "a b:c"')
        client.publish(account, "paid", {"n": 1}, transaction=session)
        assert session.connection().exec_driver_sql(f"SELECT account FROM {table}").all() == [(account,)]
    until(lambda: not database.rows(f"SELECT 1 FROM {table}"))
    # From outside, nothing shows that an event belongs to this cluster, however old it is.
    leave(database, account, [{}], table, age=90_000)
    assert (client.sweep(engine_of(database)).published, client.unsent_age(tenant) > 89_000) == (0, True)
    assert (client.sweep(tenant).published, numbers(account)) == (1, [1, 0])


@both
@pytest.mark.parametrize("kind", ["flask closes", "flask commits"])
@pytest.mark.parametrize("is_keyed", [False, True])
def test_one_handler_serves_callers_with_a_key_and_without(database, kind, is_keyed):
    def handler(call):
        for number, end in enumerate([call.session.rollback, call.session.commit, call.session.commit]):
            onceward.publish(seller, "paid", {"n": number}, transaction=call.session)
            end()
        if is_keyed:
            call.attempt.publish("paid", {"n": 3}, account=seller)
            call.attempt.publish("paid", {"n": 4})
            call.attempt.publish("paid", {"n": 5}, seller)

    seller = name()
    with closing(Shop(database.url)) as shop:
        assert shop.outcome(kind, handler, is_keyed)[0] == 200
        assert_sent(database, seller, [1, 2, 3, 5] if is_keyed else [1, 2])
        assert numbers(shop.ref) == [4] * is_keyed


@both
@pytest.mark.parametrize("kind", ["flask closes", "fastapi commits", "async begins"])
def test_the_commit_of_a_receipt_starts_a_round(database, kind):
    with closing(Shop(database.url)) as shop:
        assert shop.outcome(kind, lambda call: call.attempt.publish("paid", {"n": 1}))[0] == 200
        shop.loop.run_until_complete(asyncio.to_thread(assert_sent, database, shop.ref, [1]))


def test_a_receipt_sends_before_its_response_on_a_serverless_platform(database, monkeypatch):
    def handler(call):
        call.attempt.publish("paid", {"n": 1})
        onceward.publish(call.ref, "paid", {"n": 0}, transaction=call.session)

    monkeypatch.setenv("K_SERVICE", "shop")
    monkeypatch.setattr("onceward_client.receipts._sweeper.Sweeper._wake", lambda *_: None)
    with closing(Shop(database.url)) as shop:
        assert (shop.outcome("flask commits", handler)[0], numbers(shop.ref)) == (200, [0, 1])


@both
def test_a_fake_has_the_event_right_after_the_commit(database, engine):
    cluster = FakeCluster()
    client = Onceward("fake", transport=cluster)
    leave(database, "real", [{}])
    for own in Session(engine), engine.connect():
        cluster.reset()
        with own:
            client.publish("ann", "lost", {}, transaction=own)
            own.rollback()
            client.publish("ann", "paid", {"n": 1}, transaction=own)
            with own.begin_nested():
                client.publish("bob", "paid", {"n": 2}, transaction=own)
            assert cluster.messages == {}
            own.commit()
            assert cluster.messages == {"ann": [("paid", {"n": 1})], "bob": [("paid", {"n": 2})]}
    assert database.rows(UNSENT) == [("onceward:events", "real")]


def test_a_fake_gets_nothing_from_a_commit_that_fails(database, engine):
    cluster = FakeCluster()
    with pytest.raises(DBAPIError) as caught, Session(engine) as session, session.begin():
        session.execute(text(f"INSERT INTO payments DEFAULT VALUES; {at_commit('SELECT fail(23514)')}"))
        Onceward("fake", transport=cluster).publish("ann", "paid", {}, transaction=session)
    assert (type(caught.value.orig), cluster.messages) == (psycopg.errors.CheckViolation, {})


@both
def test_a_fake_has_the_event_of_an_async_session_right_after_the_commit(database):
    async def run():
        async with AsyncOnceward("fake", transport=cluster) as client, AsyncSession(pool) as session:
            await client.publish("ann", "paid", {}, transaction=session)
            await session.commit()
            assert cluster.messages == {"ann": [("paid", {})]}
            await client.once("ann", "k", lambda: client.publish("bob", "paid", {}, transaction=session), database=session)
            assert cluster.messages["bob"] == [("paid", {})]
        await pool.dispose()

    cluster, pool = FakeCluster(), async_engine_of(database)
    asyncio.run(run())
    assert database.rows(UNSENT) == []


@pytest.mark.parametrize("mode", ["create_savepoint", "conditional_savepoint"])
def test_a_tests_transaction_has_the_event_right_after_the_sessions_commit(database, engine, client, mode):
    def work():
        client.publish(account, "paid", {"n": 2}, transaction=session)
        session.commit()
        assert numbers(account) == [1]

    account = name()
    with engine.connect() as connection, Session(connection, join_transaction_mode=mode) as session:
        connection.begin()
        client.publish(account, "paid", {"n": 1}, transaction=session)
        assert numbers(account) == []
        session.commit()
        assert numbers(account) == [1]
        client.once(account, "k", work, database=session)
        assert numbers(account) == [1, 2]


def test_sqlite_in_memory_sends_at_the_commit():
    account = name()
    with Session(create_engine("sqlite://", poolclass=StaticPool)) as session:
        session.execute(text(receipts.MIGRATION[0]))
        onceward.publish(account, "paid", {"n": 1}, transaction=session)
        session.commit()
    assert numbers(account) == [1]


@pytest.mark.parametrize("kind", ["django", "django-atomic", "django-async", "flask", "fastapi", "fastapi-async"])
def test_an_app_publishes_without_a_key(database, started, kind):
    app, user = started(App(kind, database)), name()
    for query, status in ("", 201), ("&fail=1", 500), ("&job=1&fail=1", 202), ("&job=1", 202):
        assert http.post(f"{app.url}/plain?ref={user}{query}", headers={"x-user": user}).status_code == status
    until(lambda: len(database.payments(user)) == 2 and not database.rows(UNSENT))
    assert messages(user)[::-1] == database.payments(user)


@both
def test_django(database):
    command = [sys.executable, HERE / "apps/outbox_django.py"]
    subprocess.run(command, check=True, timeout=200, **database.options("django", TRANSACTION_MODE="IMMEDIATE"))


def test_a_project_of_django_with_only_the_app_and_the_setting_sweeps(database, started):
    leave(database, account := name(), [{}])
    app = started(App("django", database, WITHOUT_MIDDLEWARE="1", WITHOUT_VIEWS="1"))
    assert http.get(f"{app.url}/missing").status_code == 404
    assert_sent(database, account, [0])


def test_a_transaction_of_none_is_refused(client):
    with pytest.raises(TypeError, match="transaction must be"):
        client.publish(name(), "paid", {}, transaction=None)


@pytest.mark.parametrize("end", ["commit", "rollback", "raise", "close"])
def test_an_event_that_follows_the_last_commit_is_not_dropped_in_silence(client, engine, caplog, end):
    with suppress(ZeroDivisionError), Session(engine) as session:
        client.publish(name(), "paid", {}, transaction=session)
        _ = 1 / 0 if end == "raise" else getattr(session, end)()
    assert ("without a commit" in caplog.text) == (end == "close")


def test_an_event_whose_id_belongs_to_another_one_stays(client, engine, database):
    account = name()
    with engine.begin() as connection:
        for event_type in "paid", "paid", "shipped":
            client.publish(account, event_type, {}, event_id=7, transaction=connection)
    client.sweep(engine)
    until(lambda: database.rows(UNSENT) == [("onceward:refused", account)])
    assert (client.sweep(engine).refused, messages(account)) == (1, [{}])


def test_an_async_client_of_a_module_sweeps_once_the_app_uses_its_database(database, first_sweep):
    account, unsent = name(), '[{"eventType":"paid","eventId":"1","payload":{}}]'
    database.rows(f"INSERT INTO onceward_receipts VALUES ('onceward:events', '{account}', '1', '', '', '{unsent}', 9e9)")
    engine = create_async_engine(database.url.replace("postgresql", "postgresql+asyncpg"))
    client = AsyncOnceward(NODES, database=engine)

    async def serve():
        async with engine.connect():
            await asyncio.to_thread(until, lambda: messages(account))
        await client.close()
        await engine.dispose()

    asyncio.run(serve())


def test_a_sweep_leaves_no_connection_in_an_engine_that_was_disposed(database, monkeypatch):
    monkeypatch.setattr("onceward_client.receipts._sweeper.TICK", 2)
    engine = create_async_engine(database.url.replace("postgresql", "postgresql+asyncpg"))
    client = AsyncOnceward(NODES, database=engine)

    async def task():
        await (await engine.connect()).close()
        await engine.dispose()
        await asyncio.sleep(3)
        return engine.pool.checkedin()

    assert asyncio.run(task()) == 0
    asyncio.run(client.close())


def test_on_sqlite_django_has_no_other_writer_after_its_commit(tmp_path):
    account = name()
    script = f"""
from django.conf import settings
from django.db import connection, transaction
from onceward_client import Onceward, receipts
settings.configure(DATABASES={{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "{tmp_path}/db"}}}})
receipts._sweeper.TICK = receipts._publish._WAIT_MAX = 100
client, cursor = Onceward({NODES}), connection.cursor()
cursor.execute(receipts.MIGRATION[0])
rounds, send_now = [], receipts._sending.send_now
receipts._sending.send_now = lambda *given: rounds.append(1) or send_now(*given)
for _ in range(10):
    with transaction.atomic():
        assert not cursor.execute("SELECT 1 FROM onceward_receipts").fetchall()
        for _ in range(2):
            client.publish("{account}", "paid", {{}}, transaction="default")
assert len(rounds) == 10
"""
    subprocess.run([sys.executable, "-c", script], check=True)
    assert len(messages(account)) == 20
