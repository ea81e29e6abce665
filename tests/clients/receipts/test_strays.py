"""What a failed handler has left running commits nothing, because the retry repeats it."""

import asyncio
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from types import SimpleNamespace
from typing import Any

import asyncpg
import httpx
import psycopg
import pytest
import redis
from fastapi import BackgroundTasks, Depends, FastAPI, HTTPException, Request, Response
from fastapi.responses import StreamingResponse
from kit import messages, onceward
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session
from wallets import Debit, Shop

from onceward_client.asgi import Idempotency
from onceward_client.fastapi import Routes


@pytest.fixture(scope="module")
def shop(postgres: Callable[..., Any]) -> Iterator[Shop]:
    with closing(Shop(postgres("flask").url)) as shop:
        yield shop


@pytest.mark.parametrize("status", [402, 502])
def test_a_task_of_gather_commits_nothing_behind_the_rollback(shop: Shop, status: int) -> None:
    ref, has_begun, has_response, tasks = shop.new_wallet(), asyncio.Event(), asyncio.Event(), []

    async def opened() -> Any:
        async with AsyncSession(shop._async) as session:
            yield session

    async def book(session: AsyncSession) -> None:
        session.add(Debit(wallet=ref, amount=1))
        await session.flush()
        has_begun.set()
        await has_response.wait()
        session.add(Debit(wallet=ref, amount=2))
        await session.commit()

    async def check() -> None:
        await has_begun.wait()
        raise HTTPException(status)

    app, routes, database = FastAPI(), Routes(shop.client), Depends(opened)
    routes.install(app)

    @app.post("/", dependencies=[Depends(routes.idempotent(account=lambda _: ref, database=database))])
    async def pay(session: Any = database) -> None:
        tasks.append(asyncio.create_task(book(session)))
        await asyncio.gather(*tasks, check())

    async def send() -> None:
        http = httpx.AsyncClient(transport=httpx.ASGITransport(app))
        assert (await http.post("http://app/", headers={"idempotency-key": "k"})).status_code == status
        has_response.set()
        with pytest.raises(RuntimeError, match="wait for each"):
            await tasks[0]

    shop.loop.run_until_complete(send())
    assert shop.rows(ref)[2] == []


def test_a_thread_commits_nothing_behind_the_rollback_but_the_caller_goes_on(shop: Shop) -> None:
    ref, has_begun, has_failed, futures = shop.new_wallet(), threading.Event(), threading.Event(), []

    def pay(amount: int) -> None:
        session.add(Debit(wallet=ref, amount=amount))
        session.commit()

    def book() -> None:
        pay(1)
        has_begun.set()
        has_failed.wait()
        pay(2)

    def work() -> float:
        futures.append(threads.submit(book))
        return has_begun.wait() / 0

    with Session(shop.engine) as session, ThreadPoolExecutor(1) as threads:
        with pytest.raises(ZeroDivisionError):
            onceward.once(ref, "k", work, database=session)
        has_failed.set()
        assert "wait for each" in str(futures[0].exception())
        pay(3)
        onceward.once(ref, "k", lambda: threads.submit(pay, 4).result(), database=session)
    assert shop.rows(ref)[2] == [3, 4]


@pytest.mark.parametrize("has_task", [False, True])
@pytest.mark.parametrize("way", ["stream", "middleware"])
def test_the_task_and_the_dependency_of_a_refusal_use_its_session(shop: Shop, way: str, has_task: bool) -> None:
    ref, app, session = shop.new_wallet(), FastAPI(), Session(shop.engine)

    def audit() -> None:
        session.add(Debit(wallet=ref, amount=1))
        session.commit()

    def opened() -> Iterator[None]:
        with session:
            yield
            audit()

    @app.post("/", dependencies=[Depends(opened)])
    def refuse(tasks: BackgroundTasks) -> Response:
        if has_task:
            tasks.add_task(audit)
        return StreamingResponse(iter("a"), 403) if way == "stream" else Response(status_code=403)

    if way == "middleware":
        app.middleware("http")(lambda request, call_next: call_next(request))
    app.add_middleware(Idempotency, shop.client, account=lambda _: ref, database=lambda _: session)
    post = httpx.AsyncClient(transport=httpx.ASGITransport(app)).post("http://app/", headers={"idempotency-key": "k"})
    assert (shop.loop.run_until_complete(post).status_code, shop.rows(ref)[2]) == (403, [1] * (1 + has_task))


def post_to(shop: Shop, app: FastAPI) -> httpx.Response:
    http = httpx.AsyncClient(transport=httpx.ASGITransport(app, raise_app_exceptions=False))
    return shop.loop.run_until_complete(http.post("http://app/", headers={"idempotency-key": "k"}))


@pytest.mark.parametrize("way", ["tasks", "dependencies"])
def test_a_commit_that_frees_the_key_keeps_no_later_task_or_dependency_out(shop: Shop, way: str) -> None:
    ref, app, session = shop.new_wallet(), FastAPI(), Session(shop.engine)

    def audit() -> None:
        session.add(Debit(wallet=ref, amount=2))
        session.commit()

    def audited() -> Iterator[None]:
        yield
        audit()

    @app.post("/", dependencies=[Depends(audited, use_cache=False)] * 2 if way == "dependencies" else [])
    def refuse(tasks: BackgroundTasks) -> Response:
        session.add(Debit(wallet=ref, amount=1))
        for _ in range(2 if way == "tasks" else 0):
            tasks.add_task(audit)
        return Response(status_code=401)

    app.add_middleware(Idempotency, shop.client, account=lambda _: ref, database=lambda _: session)
    with session:
        assert (post_to(shop, app).status_code, shop.rows(ref)[2]) == (401, [1, 2, 2])


@pytest.mark.parametrize("error", [ValueError, asyncio.CancelledError])
@pytest.mark.parametrize("commits", [True, False])
def test_a_failed_task_without_a_receipt_is_rolled_back_if_its_handler_has_committed(
    shop: Shop, error: type[BaseException], commits: bool
) -> None:
    ref, app, routes = shop.new_wallet(), FastAPI(), Routes(shop.client)
    routes.install(app)

    async def opened() -> Any:
        with Session(shop.engine) as session:
            # A commit before the handler, as of its authentication, says nothing about the handler's rows.
            session.commit()
            yield session
            session.commit()

    async def fail(session: Session) -> None:
        session.add(Debit(wallet=ref, amount=2))
        raise error

    database = Depends(opened)

    @app.post("/", dependencies=[Depends(routes.idempotent(account=lambda _: ref))])
    def pay(request: Request, tasks: BackgroundTasks, session: Session = database) -> None:
        with session.begin_nested():
            session.add(Debit(wallet=ref, amount=1))
        if commits:
            session.commit()
        request.state.onceward.publish("paid", {"n": 1})
        tasks.add_task(fail, session)

    with suppress(asyncio.CancelledError):
        post_to(shop, app)
    retry = post_to(shop, app)
    assert (retry.status_code, retry.headers["idempotent-replayed"], messages(ref)) == (200, "true", [{"n": 1}])
    assert shop.rows(ref)[2] == ([1] if commits else [1, 2])

    # A receipt in the same process doesn't take Onceward's listener for the application's.
    def commit_twice(call: Any) -> None:
        for amount in 1, 2:
            call.pay(amount)
            call.session.info["notes"] = [amount]
            call.session.commit()

    assert shop.outcome("fastapi closes", commit_twice) == (200, None, ("4242", 100, [1, 2]))


def is_stored_before_task(shop: Shop, opened: Callable[[], Any]) -> bool:
    ref, app, before_task = shop.new_wallet(), FastAPI(), []
    routes = Routes(shop.client)
    routes.install(app)

    @app.post("/", dependencies=[Depends(routes.idempotent(account=lambda _: ref)), Depends(opened)])
    async def pay(request: Request, tasks: BackgroundTasks) -> None:
        request.state.onceward.publish("paid", {"n": 1})
        tasks.add_task(lambda: before_task.extend(messages(ref)))

    assert (post_to(shop, app).status_code, messages(ref)) == (200, [{"n": 1}])
    return bool(before_task)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("work", ["read", "write", "autocommit"])
def test_postgresql_tells_whether_a_session_has_an_uncommitted_write(shop: Shop, work: str, is_async: bool) -> None:
    def run(session: Session) -> None:
        session.connection(execution_options={"isolation_level": "AUTOCOMMIT"} if work == "autocommit" else {})
        session.execute(text("SELECT round(count(*)) FROM pg_class" if work == "read" else "SELECT lo_create(0)"))

    def opened() -> Any:
        with Session(shop.engine) as session:
            run(session)
            yield session
            session.commit()

    async def opened_async() -> Any:
        async with AsyncSession(shop._async) as session:
            await session.run_sync(run)
            yield session
            await session.commit()

    assert is_stored_before_task(shop, opened_async if is_async else opened) == (work != "write")


@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("kind", ["connection", "cursor", "asyncpg"])
def test_a_driver_tells_whether_its_transaction_is_open(shop: Shop, kind: str, commits: bool) -> None:
    url = shop.engine.url.set(drivername="postgresql").render_as_string(hide_password=False)

    def opened() -> Any:
        with psycopg.connect(url) as connection:
            cursor = connection.execute("SELECT lo_create(0)")
            if commits:
                connection.commit()
            yield cursor if kind == "cursor" else connection

    async def opened_async() -> Any:
        async with asyncpg.create_pool(url, min_size=1) as pool, pool.acquire() as connection:
            await connection.execute("BEGIN; SELECT lo_create(0);" + "COMMIT" * commits)
            yield connection
            await connection.execute("COMMIT")

    assert is_stored_before_task(shop, opened_async if kind == "asyncpg" else opened) == commits


@pytest.mark.parametrize("kind", ["psycopg", "async psycopg", "pool", "redis"])
def test_what_has_written_nothing_delays_no_event(shop: Shop, kind: str) -> None:
    url = shop.engine.url.set(drivername="postgresql").render_as_string(hide_password=False)

    async def opened() -> Any:
        async with await psycopg.AsyncConnection.connect(url) as awaited, asyncpg.create_pool(url, min_size=1) as pool:
            with psycopg.connect(url) as blocking:
                blocking.execute("SELECT 1")
                await awaited.execute("SELECT 1")
                yield {"psycopg": blocking, "async psycopg": awaited, "pool": pool, "redis": redis.Redis()}[kind]

    assert is_stored_before_task(shop, opened)


@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("kind", ["unit of work", "raw connection"])
def test_a_wrapper_hides_no_open_transaction(shop: Shop, kind: str, commits: bool) -> None:
    def opened() -> Any:
        with Session(shop.engine) as session, closing(shop.engine.raw_connection()) as raw:
            if kind == "unit of work":
                session.execute(text("SELECT lo_create(0)"))
                value = SimpleNamespace(commit=session.commit)
            else:
                raw.cursor().execute("SELECT lo_create(0)")
                value = raw
            if commits:
                value.commit()
            yield value
            value.commit()

    assert is_stored_before_task(shop, opened) == commits


@pytest.mark.parametrize("kind", ["yielded", "with a task", "its own"])
def test_a_long_stream_may_keep_its_connection_busy(shop: Shop, kind: str) -> None:
    ref, app = shop.new_wallet(), FastAPI()
    routes = Routes(shop.client)
    routes.install(app)

    def opened() -> Any:
        with Session(shop.engine) as session:
            yield session

    session_of_request = Depends((lambda: Session(shop.engine)) if kind == "its own" else opened)

    @app.post("/", dependencies=[Depends(routes.idempotent(account=lambda _: ref))])
    def export(tasks: BackgroundTasks, session: Any = session_of_request) -> StreamingResponse:
        def rows() -> Any:
            cursor = session.connection().connection.cursor()
            with cursor.copy("COPY (SELECT generate_series(1, 4), repeat('x', 99997)) TO STDOUT") as copy:
                yield from map(bytes, copy)
            session.close()

        if kind == "with a task":
            tasks.add_task(int)
        return StreamingResponse(rows())

    assert len(post_to(shop, app).content) == 400_000


IN_DJANGO = """
import asyncio, httpx, sys, till, uuid
from django.core.exceptions import PermissionDenied
from till_django import Payment, app, idempotent, path, urlpatterns

has_begun, has_response, tasks = asyncio.Event(), asyncio.Event(), []
is_refusal = sys.argv[1] == "403"

async def book():
    await (Payment.objects.acount() if is_refusal else Payment.objects.acreate(ref="first"))
    has_begun.set()
    await has_response.wait()
    await Payment.objects.acreate(ref="second")

async def check():
    await has_begun.wait()
    raise PermissionDenied if is_refusal else ValueError

async def pay(request):
    tasks.append(asyncio.create_task(book()))
    await asyncio.gather(*tasks, check())

async def main():
    http, headers = httpx.AsyncClient(transport=httpx.ASGITransport(app)), {"x-user": uuid.uuid4().hex, "idempotency-key": "k"}
    print((await http.post("http://app/gather", headers=headers)).status_code)
    has_response.set()
    print(*await asyncio.gather(*tasks, return_exceptions=True))
    print((await http.post("http://app/pay?ref=retry", headers=headers)).status_code)

urlpatterns.append(path("gather", idempotent(**till.KEYED | {"required": False}, database="default")(pay)))
asyncio.run(main())
"""


@pytest.mark.parametrize("status", [b"500", b"403"])
def test_a_task_of_an_async_view_commits_nothing_once_its_key_is_free(postgres: Callable[..., Any], status: bytes) -> None:
    database = postgres("django")
    said = subprocess.check_output([sys.executable, "-c", IN_DJANGO, status], **database.options("django-async"))
    first, error, retry = said.splitlines()
    assert (first, retry, database.rows("SELECT ref FROM payments")) == (status, b"201", [("retry",)])
    assert b"wait for each" in error
