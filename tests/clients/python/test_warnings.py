"""Options that would silently do nothing: they take effect, raise an error, or cause a warning if they are harmless."""

import asyncio
from collections.abc import Callable, Iterator
from functools import wraps
from pathlib import Path
from typing import Any

import httpx
import pytest
from fastapi import Depends, FastAPI
from flask import Flask, abort, request
from sqlalchemy import Engine, MetaData, create_engine, text
from sqlalchemy.orm import Session, scoped_session, sessionmaker

import onceward_client
from onceward_client import AsyncOnceward, Onceward, asgi, receipts, wsgi
from onceward_client.fastapi import Routes
from onceward_client.flask import idempotent, limit

Logged = Callable[[], list[str]]


def ann(_: object) -> str:
    return "ann"


def ok(_: object, start_response: Any) -> list[bytes]:
    start_response("200 OK", [])
    return [b"ok"]


def post(app: Any, key: str = "k", path: str = "/", address: str = "192.0.2.1") -> httpx.Response:
    transport = httpx.WSGITransport(app, remote_addr=address, raise_app_exceptions=False)
    return httpx.Client(transport=transport).post(f"http://app{path}", headers={"idempotency-key": key} if key else {})


def post_raising(app: Any, key: str) -> httpx.Response:
    return httpx.Client(transport=httpx.WSGITransport(app)).post("http://app/", headers={"idempotency-key": key} if key else {})


def post_async(app: Any, key: str = "k") -> httpx.Response:
    http = httpx.AsyncClient(transport=httpx.ASGITransport(app))
    return asyncio.run(http.post("http://app/", headers={"idempotency-key": key} if key else {}))


@pytest.fixture
def logged(caplog: pytest.LogCaptureFixture) -> Logged:
    """The client's warnings, apart from those about the fake cluster."""
    return lambda: [line for name, _, line in caplog.record_tuples if name == "onceward" and "a real node" not in line]


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    engine = create_engine(f"sqlite:///{tmp_path}/shop")
    receipts.table(MetaData()).create(engine)
    yield engine
    engine.dispose()


@pytest.fixture(params=["wsgi", "flask", "asgi", "fastapi"])
def nested(request: pytest.FixtureRequest, fake: Onceward, fake_async: AsyncOnceward) -> Any:
    """Puts a layer with these options inside one with the default options, and returns a function that sends a key."""

    def start(**options: Any) -> Callable[[str], httpx.Response]:
        options, flask, fastapi = {"account": ann} | options, Flask("app"), FastAPI()
        flask.testing = True
        flask.post("/")(idempotent(fake, **options)(lambda: "ok"))
        (routes := Routes(fake_async)).install(fastapi)
        fastapi.post("/", dependencies=[Depends(routes.idempotent(**options))] * (request.param == "fastapi"))(lambda: "ok")
        if request.param in ("wsgi", "flask"):
            inner = flask if request.param == "flask" else wsgi.Idempotency(ok, fake, **options)
            return lambda key: post_raising(wsgi.Idempotency(inner, fake, account=ann), key)
        inner = fastapi if request.param == "fastapi" else asgi.Idempotency(fastapi, fake_async, **options)
        return lambda key: post_async(asgi.Idempotency(inner, fake_async, account=ann), key)

    return start


OTHERS = {"scope": "a", "lease": 9, "ttl": 60, "wait": 1, "on_lease_expiry": "takeover", "frees": [], "max_body_bytes": 9}
OTHERS |= {"account": lambda _: "bob", "key_header": "X-Key", "fingerprint": lambda *_: 1, "database": lambda _: Session()}


@pytest.mark.parametrize("name", OTHERS)
def test_an_inner_layer_that_differs_frees_the_key_and_fails(nested: Any, fake: Onceward, name: str) -> None:
    send = nested(**{name: OTHERS[name]})
    for _ in range(2):
        with pytest.raises(RuntimeError, match=f"differs in {name}.*`when`"):
            send("a")
    assert fake.once("ann", "a", lambda: "free") == "free"


def test_an_inner_layer_without_an_account_frees_the_key(nested: Any, fake: Onceward) -> None:
    assert (nested(account=lambda _: None)("a").status_code, fake.once("ann", "a", lambda: "free")) == (401, "free")


@pytest.mark.parametrize(
    "options",
    [
        {"account": lambda _: "ann"},
        {"ttl": 86_400, "frees": [429, 401], "key_header": "idempotency-key"},
        {"required": True},
        {"when": lambda _: False, "ttl": 9},
    ],
)
def test_an_inner_layer_that_loses_nothing_is_silent(nested: Any, logged: Logged, options: dict[str, Any]) -> None:
    send = nested(**options)
    assert (send("a").status_code, send("").status_code, logged()) == (200, 400 if "required" in options else 200, [])
    assert send("a").headers["idempotent-replayed"] == "true"


@pytest.mark.parametrize(("status", "count"), [(201, 1), (503, 1), (None, 1), (303, 1), (307, 0), (404, 0)])
@pytest.mark.parametrize("uses_session", [False, True])
def test_a_handler_that_misses_the_session_of_its_receipt_causes_one_warning(
    fake: Onceward, engine: Engine, logged: Logged, status: int | None, count: int, uses_session: bool
) -> None:
    app, session = Flask("app"), scoped_session(sessionmaker(engine))

    @app.post("/")
    @idempotent(fake, account=ann, database=session, required=True)
    def pay() -> tuple[str, int]:
        if uses_session:
            session.execute(text("SELECT 1"))
        assert status
        return "", status

    assert [post(app, key).status_code for key in "ab"] == [status or 500] * 2
    assert ["ran no statement" in warning for warning in logged()] == [True] * (0 if uses_session else count)


def test_a_harmless_route_hides_no_miss_of_another(fake: Onceward, engine: Engine, logged: Logged) -> None:
    app, keyed = Flask("app"), idempotent(fake, account=ann, database=scoped_session(sessionmaker(engine)), required=True)
    app.post("/<path:path>")(keyed(lambda path: path))
    for path in "noop/1", "noop/ch_2", "pay", "pay":
        post(app, path, f"/{path}")
    assert [warning.split("'")[1] for warning in logged()] == ["/noop/1", "/pay"]


def test_an_early_failure_hides_no_later_miss_of_the_session(fake: Onceward, engine: Engine, logged: Logged) -> None:
    app, keyed = Flask("app"), idempotent(fake, account=ann, database=scoped_session(sessionmaker(engine)), required=True)
    app.post("/<int:status>")(keyed(lambda status: abort(status) if status >= 500 else ("", status)))
    for status in 404, 502, 503, 201, 200:
        assert post(app, str(status), f"/{status}").status_code == status
    failure, success = logged()
    assert "POST '/502' ran no statement" in failure and "harmless if it wrote nothing" in failure
    assert "POST '/201' ran no statement" in success


def test_failing_work_that_misses_the_session_of_once_causes_one_warning(fake: Onceward, engine: Engine, logged: Logged) -> None:
    with Session(engine) as session:
        for key, work in ("used", lambda: session.scalar(text("SELECT 1")) / 0), ("a", lambda: 1 / 0), ("b", lambda: 1 / 0):
            with pytest.raises(ZeroDivisionError):
                fake.once("ann", key, work, database=session)
    (warning,) = logged()
    assert "'a' ran no statement" in warning


def test_work_that_misses_the_session_of_once_causes_one_warning(fake: Onceward, engine: Engine, logged: Logged) -> None:
    with Session(engine) as session:
        fake.once("ann", "used", lambda: session.scalar(text("SELECT 1")), database=session)
        for key in "ab":
            fake.once("ann", key, lambda: 1, database=session)
    (warning,) = logged()
    assert "'a' ran no statement" in warning


@pytest.mark.parametrize(("status", "replayed"), [(401, "true"), (429, "true"), (307, None)])
def test_keep_wins_over_frees(fake: Onceward, logged: Logged, status: int, replayed: str | None) -> None:
    app = Flask("app")
    app.post("/")(idempotent(fake, account=ann)(lambda: request.environ["onceward.attempt"].keep() or ("", status)))
    assert ([post(app).headers.get("idempotent-replayed") for _ in range(2)], logged()) == ([None, replayed], [])


@pytest.mark.parametrize(
    ("names", "options", "said"),
    [
        (["2/day", "trial"], {}, []),
        (["2/day", "trial"], {"scope": ""}, []),
        (["2/day", "9/s"], {}, []),
        (["api", "trial"], {}, []),
        ("api", {"scope": "shop"}, ["exempt address"]),
        ("api", {"scope": "shop", "key": ann}, []),
        ("2/day", {"scope": "shop"}, []),
    ],
)
def test_the_limit_of_a_route_warns_at_setup(
    fake: Onceward, fake_async: AsyncOnceward, logged: Logged, names: Any, options: dict[str, Any], said: list[str]
) -> None:
    limit(fake, names, **options)
    Routes(fake_async).limit(names, **options)
    assert all(part in warning for part, warning in zip(said * 2, logged(), strict=True))


def test_requests_without_an_address_cause_one_warning(fake: Onceward, logged: Logged) -> None:
    post(wsgi.RateLimit(ok, fake, "1/hour", key=ann), address="")
    app = wsgi.RateLimit(ok, fake, ["2/hour", "9/s"])
    assert ([post(app).status_code], logged()) == ([200], [])
    assert [post(app, address="").status_code for _ in range(3)] == [200, 200, 429]
    (warning,) = logged()
    assert "share one bucket" in warning


@pytest.mark.parametrize(("key", "status", "count"), [("ann", 200, 0), (None, 302, 0), (None, 200, 1)])
def test_resets_warns_of_a_login_without_a_key(fake: Onceward, logged: Logged, key: str | None, status: int, count: int) -> None:
    app = wsgi.RateLimit(ok, fake, "9/hour", key=lambda _: key, resets=[status], scope="login")
    assert [post(app).status_code for _ in range(2)] == [200, 200]
    assert ["resets has cleared nothing" in warning for warning in logged()] == [True] * count


def test_address_key_names_the_bucket_of_a_client(fake: Onceward) -> None:
    post(wsgi.RateLimit(ok, fake, "1/hour"), address="2001:db8::1")
    assert not fake.check("1/hour", onceward_client.address_key("2001:db8::2")).allowed


@pytest.mark.parametrize("keyed", [False, True])
def test_a_decorator_above_the_route_of_flask_fails(fake: Onceward, caplog: pytest.LogCaptureFixture, keyed: bool) -> None:
    app, ours = Flask("app"), idempotent(fake, account=ann) if keyed else limit(fake, "9/s")
    app.post("/below", endpoint="below")(ours(shared := lambda: "ok"))
    app.post("/bare", endpoint="bare")(shared)
    ours(app.post("/above", endpoint="above")(lambda: "ok"))
    assert [post(app, path, f"/{path}").status_code for path in ["below", "bare", "above"] * 2] == [200, 200, 500] * 2
    assert "the view above would run without" in caplog.text


def test_another_decorator_does_not_hide_the_order_in_flask(fake: Onceward, caplog: pytest.LogCaptureFixture) -> None:
    def login_required(view: Any) -> Any:
        return wraps(view)(lambda: view())

    app, ours = Flask("app"), limit(fake, "9/s")
    app.post("/below", endpoint="below")(ours(login_required(shared := lambda: "ok")))
    app.post("/bare", endpoint="bare")(shared)
    ours(login_required(app.post("/above", endpoint="above")(lambda: "ok")))
    assert [post(app, path, f"/{path}").status_code for path in ["below", "bare", "above"]] == [200, 200, 500]
    assert "the view above would run without" in caplog.text
