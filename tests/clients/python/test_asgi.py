"""The ASGI middleware and FastAPI's dependencies, under real servers."""

import asyncio
import itertools
import socket
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import asynccontextmanager, closing
from types import SimpleNamespace
from typing import Annotated, Any
from urllib.parse import parse_qs

import httpx
import pytest
from fastapi import APIRouter, BackgroundTasks, Depends, FastAPI, Form, Header, HTTPException, Request, UploadFile, WebSocket
from fastapi.middleware.cors import CORSMiddleware
from fastapi.middleware.gzip import GZipMiddleware
from fastapi.responses import FileResponse, Response, StreamingResponse
from mock_node import wait_until
from sqlalchemy import create_engine, func, select, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from starlette.background import BackgroundTask
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import connect

from onceward_client import asgi
from onceward_client.fastapi import Routes

KEYED = {"idempotency-key": "k"}
SHOP = "https://shop.example.com"
under_uvicorn = pytest.mark.parametrize("serve", ["uvicorn"], indirect=True)


def ann(_):
    return "ann"


@pytest.fixture
def app():
    return FastAPI()


@pytest.fixture
def routes(app, fake_async):
    routes = Routes(fake_async)
    routes.install(app)
    return routes


def current_user(authorization: Annotated[str, Header()] = "ann"):
    if authorization == "wrong":
        raise HTTPException(401)
    return authorization


def test_middleware_further_outside_sees_the_state_that_the_handler_sets(app, fake_async, serve):
    @app.post("/")
    def pay(request: Request):
        request.state.charged = request.state.amount

    app.add_middleware(asgi.Idempotency, fake_async, account=ann)

    @app.middleware("http")
    async def audit(request, call_next):
        request.state.amount = 42
        response = await call_next(request)
        response.headers["x-charged"] = str(request.state.charged)
        return response

    assert serve(app).post("/", headers=KEYED).headers.get("x-charged") == "42"


def test_neither_cost_nor_attempt_carries_over_to_the_next_request_of_a_connection(app, fake, fake_async, serve):
    @app.post("/")
    def chat(request: Request, cost: int = 0):
        if cost:
            request.state.onceward_cost.set(cost)
        return request.state.onceward and request.state.onceward.key

    app.add_middleware(asgi.Idempotency, fake_async, account=ann)
    app.add_middleware(asgi.RateLimit, fake_async, reserve={"1000/day": 100}, key=ann)
    http = serve(app)
    answers = [http.post("/?cost=7", headers=KEYED), http.post("/"), http.post("/", headers={"idempotency-key": "other"})]
    assert [answer.json() for answer in answers] == ["k", None, "other"]
    assert fake.check("1000/day", "ann", 0).remaining == 1000 - 7 - 100 - 100


@pytest.mark.parametrize("through", ["middleware", "dependencies"])
def test_a_websocket_handshake_is_limited_and_holds_its_slot(cluster, fake, fake_async, serve, through):
    options = {"slots": "slots", "key": ann, "when": lambda request: request.method == "GET"}
    if through == "middleware":
        app = FastAPI()
        app.add_middleware(asgi.RateLimit, fake_async, "2/hour", **options)
    else:
        routes = Routes(fake_async)
        once = routes.idempotent(account=ann, required=True)
        app = FastAPI(dependencies=[Depends(routes.limit("2/hour", **options)), Depends(once)])
        routes.install(app)

    @app.websocket("/")
    async def echo(websocket: WebSocket):
        await websocket.accept()
        async for said in websocket.iter_text():
            await websocket.send_text(said)

    cluster.limit("slots", 1)
    url = str(serve(app).base_url).replace("http", "ws")

    def refusal():
        with pytest.raises(InvalidStatus) as refused, connect(url, proxy=None, open_timeout=100):
            pass
        return refused.value.response.status_code, refused.value.response.headers["retry-after"]

    for _ in range(2):
        with connect(url, proxy=None, open_timeout=100) as websocket:
            websocket.send("hello")
            assert (websocket.recv(), websocket.response.headers.get("ratelimit-remaining")) == ("hello", "0")
            assert refusal() == (429, "1")
        wait_until(lambda: fake.check("slots", "ann", 0).remaining == 1)
    assert refusal() == (429, "1")


def test_a_websocket_that_a_dependency_has_accepted_is_closed_over_its_limit(app, routes, serve):
    async def accept(websocket: WebSocket):
        await websocket.accept()

    @app.websocket("/", dependencies=[Depends(accept), Depends(routes.limit("1/hour", key=ann))])
    async def greet(websocket: WebSocket):
        await websocket.close()

    url, codes = str(serve(app).base_url).replace("http", "ws"), []
    for _ in range(2):
        with connect(url, proxy=None, open_timeout=100) as websocket, pytest.raises(ConnectionClosed) as closed:
            websocket.recv()
        codes.append(closed.value.rcvd.code)
    assert codes == [1000, 1013]


@under_uvicorn
def test_a_limit_of_the_app_also_counts_the_files_of_its_frontend(fake_async, serve, tmp_path):
    routes = Routes(fake_async)
    routes.install(app := FastAPI(dependencies=[Depends(routes.limit("1/hour", key=ann))]))
    (tmp_path / "index.html").write_text("shop")
    app.frontend("/", directory=tmp_path)
    http = serve(app)
    assert [http.get("/").status_code for _ in range(2)] == [200, 429]


@under_uvicorn
def test_a_page_reads_refusals_and_replays_beside_a_cors_middleware_further_inside(app, fake_async, serve):
    app.post("/")(lambda: "paid")
    app.add_middleware(CORSMiddleware, allow_origins=[SHOP], allow_methods=["POST"], allow_headers=["*"])
    app.add_middleware(asgi.Idempotency, fake_async, account=ann)
    app.add_middleware(asgi.RateLimit, fake_async, "2/hour")
    http = serve(app)
    for status in (200, 200, 429):
        preflight = http.options("/", headers={"origin": SHOP, "access-control-request-method": "POST"})
        answer = http.post("/", headers=KEYED | {"origin": SHOP})
        seen = [(one.status_code, one.headers.get_list("access-control-allow-origin")) for one in (preflight, answer)]
        assert seen == [(200, [SHOP]), (status, [SHOP])]
    assert "Retry-After" in answer.headers["access-control-expose-headers"]
    assert "access-control-allow-origin" not in http.post("/", headers={"origin": "https://other.example"}).headers


@pytest.mark.parametrize("through", ["middleware", "dependencies"])
def test_a_hang_up_loses_no_response_and_no_slot(app, cluster, fake, fake_async, serve, through, request):
    responses = {"file": lambda: FileResponse(__file__), "empty": lambda: Response(status_code=204)}
    responses["stream"] = lambda: StreamingResponse(iter([b"a", b"b"]))
    began, may_answer, dependencies = [], threading.Semaphore(0), []
    cluster.limit("slots", 1)
    if through == "middleware":
        app.add_middleware(asgi.Idempotency, fake_async, account=ann, wait=100)
        app.add_middleware(asgi.RateLimit, fake_async, slots="slots", key=ann)
    else:
        routes = request.getfixturevalue("routes")
        dependencies = [Depends(routes.limit(slots="slots", key=ann)), Depends(routes.idempotent(account=ann, wait=100))]
    app.middleware("http")(lambda request, call_next: call_next(request))

    @app.post("/{kind}", dependencies=dependencies)
    async def pay(kind: str):
        began.append(kind)
        await asyncio.to_thread(may_answer.acquire)
        await asyncio.sleep(0.05)
        return responses[kind]()

    http = serve(app)
    for kind, status, start in [("file", 200, b'"""The ASGI'), ("empty", 204, b""), ("stream", 200, b"ab")]:
        with socket.create_connection((http.base_url.host, http.base_url.port)) as client:
            client.sendall(f"POST /{kind} HTTP/1.1\r\nhost: app\r\nidempotency-key: {kind}\r\n\r\n".encode())
            wait_until(lambda kind=kind: kind in began)
        may_answer.release()
        wait_until(lambda: fake.check("slots", "ann", 0).remaining == 1)
        retry = http.post(f"/{kind}", headers={"idempotency-key": kind})
        assert (retry.status_code, retry.headers["idempotent-replayed"], retry.content[: len(start)]) == (status, "true", start)


@under_uvicorn
def test_a_dependency_limits_one_route_by_the_authenticated_user(app, routes, serve):
    limited = Depends(routes.limit("1/hour", key=Depends(current_user), refusal=lambda request, _: {"slow": request.url.path}))
    app.get("/a", dependencies=[limited])(lambda: Response("a"))
    app.get("/b", dependencies=[limited])(lambda: "b")
    app.get("/free")(lambda: "free")
    http = serve(app)
    asked = [("/a", "ann"), ("/a", "bob"), ("/b", "ann"), ("/a", "wrong"), ("/free", "ann"), ("/a", "ann")]
    answers = [http.get(path, headers={"authorization": name}) for path, name in asked]
    seen = [(answer.status_code, answer.headers.get("ratelimit-limit")) for answer in answers]
    assert seen == [(200, "1"), (200, "1"), (200, "1"), (401, None), (200, None), (429, "1")]
    assert answers[-1].json() == {"slow": "/a"}
    assert [one["name"] for one in http.get("/openapi.json").json()["paths"]["/a"]["get"]["parameters"]] == ["authorization"]


@under_uvicorn
def test_a_dependency_runs_one_route_once_for_each_key_of_the_authenticated_user(app, routes, fake, serve):
    numbers, once = itertools.count(1), Depends(routes.idempotent(account=Depends(current_user)))
    tokens = Depends(routes.limit(reserve={"1000/day": 100}, key=Depends(current_user), scope=""))
    app.add_middleware(GZipMiddleware, minimum_size=1)

    @app.post("/pay", status_code=201)
    def pay(order: dict, cost: Annotated[object, tokens], attempt: Annotated[object, once]):
        cost.set(7)
        number = next(numbers)
        if order["amount"] == 0:
            raise HTTPException(402, number)
        return {"charge": number // order.get("parts", 1), "token": attempt and attempt.token}

    @app.post("/form", dependencies=[once])
    async def form(file: UploadFile):
        return [next(numbers), len(await file.read())]

    @app.post("/raw", dependencies=[once])
    async def raw(request: Request):
        return [next(numbers), len(await request.body())]

    http = serve(app)

    def post(path, key, name="ann", **body):
        answer = http.post(path, headers={"idempotency-key": key, "authorization": name, "connection": "close"}, **body)
        return answer.status_code, answer.text and answer.status_code != 500 and answer.json()

    paid = [post("/pay", "k", name, json={"amount": 1}) for name in ("ann", "ann", "bob")]
    assert paid == [(201, {"charge": charge, "token": 1}) for charge in (1, 1, 2)]
    assert fake.check("1000/day", "ann", 0).remaining == 1000 - 7
    assert post("/pay", "k", json={"amount": 2})[0] == 422
    assert [post("/pay", "unpaid", json={"amount": 0}) for _ in range(2)] == [(402, {"detail": 3})] * 2
    assert [post("/pay", "crash", json={"amount": 1, "parts": 0})[0] for _ in range(2)] == [500] * 2
    assert [post("/form", "f", files={"file": b"abc"}) for _ in range(2)] == [(200, [5, 3])] * 2
    assert [post("/raw", "r", content=b"abcd") for _ in range(2)] == [(200, [6, 4])] * 2
    assert [post("/form", "f", files={"file": b"abd"})[0], post("/raw", "r", content=b"abce")[0]] == [422, 422]


@pytest.fixture(params=["dependency", "middleware", "middleware around another"])
def keyed_router(request, app, routes, fake_async):
    """A router whose routes have idempotency keys. The test includes it."""
    if request.param == "dependency":
        return APIRouter(dependencies=[Depends(routes.idempotent(account=ann, wait=100))])
    if request.param == "middleware around another":
        app.middleware("http")(lambda request, call_next: call_next(request))
    app.add_middleware(asgi.Idempotency, fake_async, account=ann, wait=100)
    return APIRouter()


def post_key(http, key):
    try:
        return http.post("/", headers={"idempotency-key": key, "connection": "close"}).status_code
    except httpx.RemoteProtocolError:
        return "broken off"


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture
def engine(tmp_path):
    Base.metadata.create_all(engine := create_engine(f"sqlite:///{tmp_path}/db"))
    yield engine
    engine.dispose()


@under_uvicorn
@pytest.mark.parametrize("kind", ["plain", "stream", "long stream", "task", "failing task", "task after SQL", "task, other"])
def test_nothing_is_stored_before_a_dependency_has_committed(app, keyed_router, cluster, engine, serve, kind):
    rows = []

    def session(idempotency_key: Annotated[str, Header()]):
        with Session(engine) as session:
            # This writes before the attempt begins. An object with `commit` and `cursor` stands for another driver.
            if "task" in kind and "other" not in kind:
                session.execute(text("INSERT INTO orders VALUES (1)")) if "SQL" in kind else session.add(Order())
            yield SimpleNamespace(commit=lambda: None, cursor=lambda: None) if "other" in kind else None
            assert idempotency_key == "good", "the commit fails"
            rows.append(idempotency_key)

    def task():
        if "other" in kind:
            with Session(engine) as own:
                return own.commit()
        assert kind != "failing task"

    @keyed_router.post("/", status_code=201)
    def pay(request: Request, tasks: BackgroundTasks):
        request.state.onceward.publish("paid", {"key": request.state.onceward.key})
        if "task" in kind:
            tasks.add_task(task)
        return StreamingResponse(iter([b"a" * (300_000 if "long" in kind else 1), b"b"]), 201) if "stream" in kind else "paid"

    app.include_router(keyed_router, dependencies=[Depends(session)])
    http = serve(app)
    statuses = [post_key(http, key) for key in ("bad", "bad", "good", "good")]
    # Without a key too, a long stream begins before the commit.
    assert statuses == ["broken off" if "long" in kind else 500, 500, 201, 409 if "long" in kind else 201]
    assert (rows, cluster.messages) == (["good"], {"ann": [("paid", {"key": "good"})]})


@under_uvicorn
@pytest.mark.parametrize(
    ("work", "task"),
    [
        *(("nothing", task) for task in ("added", "of the response", "made before")),
        *((work, "added") for work in ("count", "autocommit")),
        *((work, "added") for work in ("commit and refresh", "commit and round", "commit in Core", "left to the task")),
    ],
)
def test_a_kill_during_a_background_task_would_lose_no_event(app, keyed_router, cluster, engine, serve, ending, work, task):
    has_begun, may_end = threading.Event(), threading.Event()

    def opened():
        with Session(engine) as session:
            yield session

    def run(session=None):
        if work == "left to the task":
            session.commit()
            wait_until(lambda: cluster.messages)
        has_begun.set()
        may_end.wait()

    made_before = BackgroundTask(run)

    @keyed_router.post("/")
    def pay(request: Request, tasks: BackgroundTasks, session: Annotated[Session, Depends(opened)]):
        request.state.onceward.publish("paid", {})
        if work == "commit in Core":
            with engine.begin() as connection:
                connection.execute(text("INSERT INTO orders VALUES (1)"))
        elif work == "count":
            session.scalar(select(func.count()).where(Order.id.in_([1, 2])))
        elif work == "autocommit":
            session.connection(execution_options={"isolation_level": "AUTOCOMMIT"}).execute(text("INSERT INTO orders VALUES (1)"))
        elif work != "nothing":
            session.add(order := Order())
            if work != "left to the task":
                session.commit()
        if work == "commit and refresh":
            session.refresh(order)
        elif work == "commit and round":
            session.scalar(select(func.round(func.count())).where(Order.id.in_([1, 2])))
        if task == "added":
            return tasks.add_task(run, session)
        return Response(background=made_before if task == "made before" else BackgroundTask(run))

    app.include_router(keyed_router)
    http = serve(app)
    ending.callback(may_end.set)
    assert (post_key(http, "k"), has_begun.wait(100), cluster.messages) == (200, True, {"ann": [("paid", {})]})
    assert post_key(http, "k") == 200


class Collection:
    """Like pymongo's, it has every attribute, and no truth value."""

    def __getattr__(self, _name: str) -> "Collection":
        return self

    def __call__(self) -> None:
        raise TypeError

    __bool__ = __call__


@pytest.mark.parametrize("commits", [True, False])
@pytest.mark.parametrize("way", ["connection", "cursor", "override", "nested", "function", "no database", "unknown"])
def test_a_task_comes_first_only_if_a_yielded_connection_has_a_transaction(
    app: FastAPI, keyed_router: APIRouter, cluster: Any, engine: Any, way: str, commits: bool
) -> None:
    connection, before_task = sqlite3.connect(engine.url.database, check_same_thread=False), []

    def opened() -> Iterator[object]:
        with connection:
            yield {"cursor": connection.cursor(), "no database": httpx.Client(), "unknown": Collection()}.get(way, connection)

    def outer(_: Annotated[object, Depends(opened, use_cache=False)]) -> None:
        pass

    used = Depends({"override": current_user, "nested": outer}.get(way, opened), scope="function" if way == "function" else None)
    if way == "override":
        app.dependency_overrides[current_user] = opened

    @keyed_router.post("/", dependencies=[used])
    def pay(request: Request, tasks: BackgroundTasks) -> None:
        connection.execute("INSERT INTO orders VALUES (1)")
        # This says nothing about the other connection.
        with Session(engine) as session:
            session.commit()
        if commits:
            connection.commit()
        request.state.onceward.publish("paid", {})
        tasks.add_task(lambda: before_task.append(len(cluster.messages)))

    app.include_router(keyed_router)
    with closing(connection):
        assert asyncio.run(in_process(app).post("/", headers=KEYED)).status_code == 200
    is_stored_first = (commits and way != "unknown") or way in ("function", "no database")
    assert (before_task, len(cluster.messages)) == ([int(is_stored_first)], 1)


@pytest.mark.parametrize("has_event", [True, False])
@pytest.mark.parametrize("work", ["committed", "open", "committed and open", "elsewhere"])
@pytest.mark.parametrize("yields", ["nothing", "session", "engine", "unknown"])
def test_no_client_has_a_response_before_its_events_are_stored(app, keyed_router, cluster, engine, yields, work, has_event):
    session, sent, at_task = Session(engine), [], []

    def opened():
        with session:
            yield {"session": session, "engine": engine, "unknown": Collection()}.get(yields)
            session.commit()

    @keyed_router.post("/", dependencies=[Depends(opened)])
    def pay(request: Request, tasks: BackgroundTasks):
        if work != "elsewhere":
            session.add(Order())
        if "committed" in work:
            session.commit()
        if work == "committed and open":
            session.add(Order())
        if has_event:
            request.state.onceward.publish("paid", {})
        tasks.add_task(lambda: at_task.extend([bool(sent), bool(cluster.messages)]))

    async def watched(scope, receive, send):
        await app(scope, receive, lambda message: sent.append(message) or send(message))

    app.include_router(keyed_router)
    assert asyncio.run(in_process(watched).post("/", headers=KEYED)).status_code == 200
    waits = has_event and ("open" in work or (work == "elsewhere" and yields in ("nothing", "unknown")))
    assert (at_task, len(cluster.messages)) == ([not waits, has_event and not waits], has_event)


@pytest.mark.parametrize("parts", [[300_001], [300_000, 1]])
@pytest.mark.parametrize("headers", [{}, {"content-length": "300001"}])
@pytest.mark.parametrize("is_known", [True, False])
def test_a_long_stream_with_an_event_ends_only_once_it_is_stored(app, keyed_router, cluster, is_known, headers, parts):
    events_at_end, events_at_task, sent = [], [], bytearray()

    def opened():
        yield httpx.Client() if is_known else Collection()

    @keyed_router.post("/", dependencies=[Depends(opened)])
    def pay(request: Request):
        request.state.onceward.publish("paid", {})
        task = BackgroundTask(lambda: events_at_task.append(len(cluster.messages)))
        return StreamingResponse(map(bytes, parts), headers=headers, background=task)

    async def watched(scope, receive, send):
        async def send_watched(message):
            sent.extend(message.get("body", b""))
            if message.get("more_body") is False or (headers and len(sent) == 300_001):
                events_at_end.append(len(cluster.messages))
            await send(message)

        await app(scope, receive, send_watched)

    app.include_router(keyed_router)
    assert len(asyncio.run(in_process(watched).post("/", headers=KEYED)).content) == 300_001
    assert (set(events_at_end), events_at_task) == ({1}, [is_known])


def test_a_response_is_stored_once_a_task_has_committed_the_connection(app, keyed_router, cluster, engine, serve):
    has_seen_event = threading.Event()

    def opened():
        with engine.connect() as connection:
            yield connection

    @keyed_router.post("/")
    def pay(request: Request, tasks: BackgroundTasks, connection: Annotated[Any, Depends(opened)]):
        connection.execute(text("INSERT INTO orders VALUES (1)"))
        request.state.onceward.publish("paid", {})
        tasks.add_task(connection.commit)
        tasks.add_task(wait_until, lambda: cluster.messages)
        tasks.add_task(has_seen_event.set)

    app.include_router(keyed_router)
    assert (post_key(serve(app), "k"), has_seen_event.wait(100)) == (200, True)


@pytest.mark.parametrize("value", [None, (object(), object())])
def test_a_hidden_commit_that_fails_after_a_task_publishes_nothing(
    app: FastAPI, keyed_router: APIRouter, cluster: Any, value: object
) -> None:
    async def opened() -> Any:
        yield value
        raise ValueError("the commit fails")

    @keyed_router.post("/", dependencies=[Depends(opened)])
    def pay(request: Request, tasks: BackgroundTasks) -> None:
        request.state.onceward.publish("paid", {})
        tasks.add_task(int)

    app.include_router(keyed_router)
    with pytest.raises(ValueError, match="the commit fails"):
        asyncio.run(in_process(app).post("/", headers=KEYED))
    assert cluster.messages == {}


def test_a_commit_that_fails_while_middleware_holds_the_response_publishes_nothing(
    app: FastAPI, fake_async: Any, cluster: Any
) -> None:
    async def opened() -> Any:
        yield SimpleNamespace(commit=lambda: None, cursor=lambda: None)
        raise ValueError("the commit fails")

    @app.post("/", dependencies=[Depends(opened)])
    def pay(request: Request, tasks: BackgroundTasks) -> None:
        request.state.onceward.publish("paid", {})
        tasks.add_task(int)

    async def holding(scope: Any, receive: Any, send: Any) -> None:
        messages = asyncio.Queue()
        try:
            await app(scope, receive, messages.put)
        finally:
            while not messages.empty():
                await send(messages.get_nowait())

    with pytest.raises(ValueError, match="the commit fails"):
        asyncio.run(in_process(asgi.Idempotency(holding, fake_async, account=ann)).post("/", headers=KEYED))
    assert cluster.messages == {}


@under_uvicorn
def test_without_a_clean_up_a_long_stream_is_stored_at_once(app, keyed_router, cluster, serve):
    @keyed_router.post("/")
    def export(request: Request):
        request.state.onceward.publish("exported", {})
        return StreamingResponse(b"a" * 300_000 if first else b"%d" % len(cluster.messages) for first in (True, False))

    app.include_router(keyed_router)
    assert serve(app).post("/", headers=KEYED).content[-1:] == b"1"


@under_uvicorn
def test_different_bodies_are_never_equal_because_of_who_has_read_them(app, routes, serve):
    async def drain(request: Request):
        return [chunk async for chunk in request.stream()]

    async def parsed(request, _):
        return await request.json()

    app.post("/drained", dependencies=[Depends(drain), Depends(routes.idempotent(account=ann))])(lambda: "paid")
    app.post("/json", dependencies=[Depends(routes.idempotent(account=ann, fingerprint=parsed))])(lambda: "paid")

    @app.post("/form", dependencies=[Depends(routes.idempotent(account=ann, fingerprint=lambda _, b: parse_qs(b.decode())))])
    def form(amount: Annotated[int, Form()]):
        return amount

    http = serve(app)

    def statuses(path, body):
        headers = {"idempotency-key": path, "connection": "close"}
        return [http.post(path, headers=headers, **body(amount)).status_code for amount in (5, 5, 500)]

    assert statuses("/drained", lambda amount: {"content": iter([b"%d" % amount])}) == [500] * 3
    assert statuses("/form", lambda amount: {"data": {"amount": amount}}) == [200, 200, 422]
    assert statuses("/json", lambda amount: {"json": {"amount": amount}}) == [200, 200, 422]


def in_process(app):
    return httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app")


@pytest.mark.parametrize("end", ["lifespan", "cancel"])
def test_a_shutdown_during_a_background_task_stores_the_response(app, keyed_router, cluster, end):
    rows, running = [], asyncio.Queue()

    @asynccontextmanager
    async def session():
        yield SimpleNamespace(commit=lambda: None, cursor=lambda: None)
        rows.append(1)

    async def task():
        running.put_nowait(asyncio.current_task())
        await asyncio.Event().wait()

    @keyed_router.post("/", dependencies=[Depends(session)])
    async def pay(request: Request, tasks: BackgroundTasks):
        request.state.onceward.publish("paid", {})
        tasks.add_task(task)

    async def run():
        request, messages = asyncio.create_task(in_process(app).post("/", headers=KEYED)), asyncio.Queue()
        runner = await running.get()
        if end == "lifespan":
            # Uvicorn does this after its graceful timeout, and then ends the process.
            request.cancel()
            for kind in "startup", "shutdown":
                messages.put_nowait({"type": f"lifespan.{kind}"})
            await app({"type": "lifespan"}, messages.get, asyncio.Queue().put)
        else:
            runner.cancel()
            await asyncio.wait([request])
        assert (rows, cluster.messages) == ([1], {"ann": [("paid", {})]})

    app.include_router(keyed_router)
    asyncio.run(run())


@under_uvicorn
def test_a_failed_commit_that_becomes_a_refusal_publishes_nothing(app, keyed_router, cluster, serve):
    def session(idempotency_key: Annotated[str, Header()]):
        yield
        raise HTTPException(303 if idempotency_key == "redirected" else 409)

    @keyed_router.post("/", dependencies=[Depends(session, scope="function")])
    def pay(request: Request):
        request.state.onceward.publish(request.state.onceward.key, {})
        if request.state.onceward.key == "declined":
            raise HTTPException(402)

    app.include_router(keyed_router)
    http = serve(app)
    statuses = [post_key(http, key) for key in ("paid", "redirected", "declined")]
    assert (statuses, cluster.messages) == ([409, 303, 402], {"ann": [("declined", {})]})


@under_uvicorn
def test_a_raised_refusal_publishes_if_no_dependency_can_have_replaced_a_success(app, keyed_router, cluster, serve):
    def session():
        yield

    @keyed_router.post("/", dependencies=[Depends(session)])
    def pay(request: Request):
        request.state.onceward.publish("declined", {})
        raise HTTPException(402)

    app.include_router(keyed_router)
    assert (post_key(serve(app), "k"), cluster.messages) == (402, {"ann": [("declined", {})]})


@under_uvicorn
def test_a_mounted_app_with_middleware_responds_before_its_background_tasks(app, fake_async, serve):
    inner, has_response = FastAPI(), threading.Event()

    def session():
        yield

    @inner.post("/", dependencies=[Depends(session)])
    def pay(tasks: BackgroundTasks):
        tasks.add_task(lambda: has_response.wait(10) / 0)

    inner.middleware("http")(lambda request, call_next: call_next(request))
    app.mount("/", inner)
    app.add_middleware(asgi.Idempotency, fake_async, account=ann, wait=100)
    http = serve(app)
    first = post_key(http, "k")
    has_response.set()
    assert (first, post_key(http, "k")) == (200, 200)
