"""Python's sweep in the background. No cron and no retry helps it."""

import asyncio
import json
import os
import signal
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest
from kit import App, Database, http, messages, name, until
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from onceward_client import AsyncOnceward, Onceward, receipts
from onceward_client.receipts._sweeper import _sweepers
from onceward_client.testing import FakeCluster

NODES = os.environ["ONCEWARD_NODES"].split()
Postgres = Callable[..., Database]


def leave_event(database: Database, schema: str = "public") -> str:
    """Leaves what a request leaves that crashes behind its commit. Returns its account."""
    account, event = name(), '[{"eventType": "paid", "eventId": "1", "payload": {"n": 1}}]'
    database.rows(f"INSERT INTO {schema}.onceward_receipts VALUES ('', '{account}', 'k', '', '{{}}', '{event}', 0)")
    return account


def assert_swept(database: Database, account: str, schema: str = "public") -> None:
    assert until(lambda: messages(account)) == [{"n": 1}]
    until(lambda: not database.rows(f"SELECT 1 FROM {schema}.onceward_receipts WHERE account = '{account}'"))


def add_tenant(database: Database) -> str:
    schema = name()
    database.rows(f"CREATE SCHEMA {schema}; SET search_path = {schema}; {'; '.join(receipts.MIGRATION)}")
    return schema


def session_of(database: Database) -> Session:
    return Session(create_engine(database.url.replace("postgresql", "postgresql+psycopg")))


@pytest.fixture
def often(monkeypatch: pytest.MonkeyPatch) -> None:
    for constant in "SWEEP_EVERY", "TICK":
        monkeypatch.setattr(f"onceward_client.receipts._sweeper.{constant}", 0.05)


@pytest.mark.parametrize("kind", ["django", "django-async", "flask", "fastapi", "fastapi-async"])
def test_an_app_sweeps_as_soon_as_it_knows_its_database(kind: str, postgres: Postgres, started: Any) -> None:
    account = leave_event(database := postgres(kind))
    app = started(App(kind, database))
    if kind == "flask":
        assert http.get(f"{app.url}/missing").status_code == 404
    elif "fastapi" in kind:
        assert app.retry(name()).status_code == 201
    assert_swept(database, account)


def test_a_decorator_of_django_sweeps_after_any_request(postgres: Postgres, started: Any) -> None:
    account = leave_event(database := postgres("django"))
    app = started(App("django", database, WITHOUT_MIDDLEWARE="1"))
    assert http.get(f"{app.url}/missing").status_code == 404
    assert_swept(database, account)


def test_it_sweeps_only_its_own_tables_through_an_outage_and_until_close(postgres: Postgres, often: None, caplog: Any) -> None:
    database, threads = postgres("flask"), set(threading.enumerate())
    tenant, stranger = add_tenant(database), add_tenant(database)
    foreign = leave_event(database, stranger)
    with Onceward(NODES) as client, session_of(database) as session:
        session.execute(text(f"SET LOCAL search_path = {tenant}"))
        client.once(name(), "k", lambda: session.scalar(text("SELECT 1")), database=session)
        assert_swept(database, leave_event(database, tenant), tenant)
        database.rows(f"ALTER TABLE {tenant}.onceward_receipts RENAME TO away")
        until(lambda: "sweep of the receipts has failed" in caplog.text)
        database.rows(f"ALTER TABLE {tenant}.away RENAME TO onceward_receipts")
        assert_swept(database, leave_event(database, tenant), tenant)
    until(lambda: not any(thread.name == "onceward" for thread in set(threading.enumerate()) - threads))
    assert messages(foreign) == []


def test_an_asynchronous_client_ends_its_task(postgres: Postgres, often: None) -> None:
    async def run() -> None:
        engine = create_async_engine(database.url.replace("postgresql", "postgresql+asyncpg"))
        async with AsyncOnceward(NODES) as client, AsyncSession(engine) as session:
            await client.once(name(), "k", lambda: session.scalar(text("SELECT 1")), database=session)
            await asyncio.to_thread(assert_swept, database, leave_event(database))
        await engine.dispose()
        assert asyncio.all_tasks() == {asyncio.current_task()}

    database = postgres("flask")
    asyncio.run(run())


def test_the_child_of_a_fork_sweeps_too(postgres: Postgres) -> None:
    first, second = postgres("flask"), postgres("flask")
    with Onceward(NODES) as client, session_of(first) as session:
        client.once(name(), "k", lambda: session.scalar(text("SELECT 1")), database=session)
        account = leave_event(second)
        if (child := os.fork()) == 0:
            try:
                with session_of(second) as own:
                    client.once(name(), "k", lambda: own.scalar(text("SELECT 1")), database=own)
                threading.Event().wait(200)
            finally:
                os._exit(0)
        try:
            assert_swept(second, account)
        finally:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)


def test_a_public_sweep_leaves_a_table_to_the_process_that_has_it_in_its_search_path(postgres: Postgres, often: None) -> None:
    database = postgres("flask")
    other = add_tenant(database)
    engine = create_engine(session_of(database).get_bind().url, connect_args={"options": f"-c search_path={other}"})
    with Onceward(NODES) as client, Session(engine) as session:
        client.once(name(), "k", lambda: session.scalar(text("SELECT 1")), database=session)
        until(lambda: database.rows(f"SELECT 1 FROM {other}.onceward_receipts WHERE account = ''"))
    until(lambda: engine.pool.checkedout() == 0)
    with Onceward(NODES) as client, session_of(database) as session:
        leave_event(database, other)
        assert client.sweep(session).published == 0


@pytest.mark.parametrize("key", ["k", "..", '"a/b\\ %41?', "k" * 255], ids=["plain", "dots", "quote", "long"])
def test_a_public_sweep_leaves_the_events_of_another_cluster_in_other_schemas(postgres: Postgres, key: str) -> None:
    database = postgres("flask")
    tenant, stranger = add_tenant(database), add_tenant(database)
    own, foreign, expired = leave_event(database, tenant), leave_event(database, stranger), leave_event(database, tenant)
    for schema, account in (tenant, own), (stranger, foreign):
        database.rows(f"UPDATE {schema}.onceward_receipts SET key = '{key}', expires_at = 1e10 WHERE account = '{account}'")
    with Onceward(NODES) as client, session_of(database) as session:
        begin = {"account": own, "key": json.dumps(key), "fingerprint": "f", "on_lease_expiry": "takeover", "lease_ms": 100}
        client.request("POST", "/v1/idempotency/begin", begin).raise_for_status()
        time.sleep(0.2)
        assert client.sweep(session) == receipts.Swept(published=1)
    assert [messages(account) for account in (own, expired, foreign)] == [[{"n": 1}], [], []]
    assert database.rows(f"SELECT account FROM {stranger}.onceward_receipts WHERE unsent IS NOT NULL") == [(foreign,)]


def test_a_sweep_waits_for_no_row_of_a_frozen_one(postgres: Postgres) -> None:
    database = postgres("flask")
    add_tenant(database)
    leave_event(database)
    database.rows("INSERT INTO onceward_receipts VALUES ('', '', '', '', '', NULL, 0), ('', 'a', 'k', '', '{}', NULL, 0)")
    engine = create_engine(session_of(database).get_bind().url, connect_args={"options": "-c statement_timeout=20s"})
    with database.connect() as frozen, frozen.transaction(), Onceward(NODES) as client:
        frozen.execute("SELECT 1 FROM onceward_receipts FOR UPDATE")
        database.rows("INSERT INTO onceward_receipts VALUES ('', 'b', 'k', '', '{}', NULL, 0)")
        assert client.sweep(Session(engine)) == receipts.Swept(published=1, deleted=1)


def test_a_fake_cluster_starts_no_sweep(postgres: Postgres) -> None:
    async def run() -> None:
        async with AsyncOnceward("fake", transport=FakeCluster()) as client:
            await client.once(name(), "k", lambda: session.scalar(text("SELECT 1")), database=session)
            assert client._nodes not in _sweepers

    with session_of(postgres("flask")) as session:
        asyncio.run(run())
