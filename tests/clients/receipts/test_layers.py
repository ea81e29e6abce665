"""A route's receipt inside app-wide middleware, judged by the rows in the database and the messages in the cluster."""

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from kit import App, at_commit, http, messages, name, onceward, record, until

KINDS = ["django", "django-atomic", "django-async", "flask", "fastapi", "fastapi-async"]
# Another scope gives the outer layer another fingerprint.
OUTERS = [(kind, {"scope": "shop"}) for kind in KINDS] + [(kind, {"database": "other"}) for kind in KINDS[1:5]]
SAME_DATABASE = [(kind, {"database": "default"}) for kind in KINDS[1:3]]
ACCOUNTS = pytest.mark.parametrize("headers", [{}, {"api-key": "sk-ann"}], ids=["one account", "two accounts"])


def among(setups: list[tuple[str, dict[str, str]]]) -> Any:
    return pytest.mark.parametrize("app", setups, indirect=True, ids=str, scope="module")


@pytest.fixture(scope="module")
def app(request: pytest.FixtureRequest, postgres: Callable[..., Any], tmp_path_factory: pytest.TempPathFactory) -> Iterator[App]:
    (kind, outer), log = request.param, tmp_path_factory.mktemp("app") / "log"
    with log.open("a") as file:
        database = postgres(kind)
        # The other alias of Django is a second database. SQLAlchemy's other session is for the same one.
        other = postgres(kind) if "django" in kind and "database" in outer else database
        app = App(f"layers-{kind}", database, file, INNER=kind, OUTER=json.dumps(outer), OTHER=other.url)
        app.log = log
        yield app
        app.kill()


def assert_paid_once(app: App, ref: str, **options: Any) -> None:
    for _ in range(2):
        answer = app.retry(ref, **options)
        assert answer.status_code == 201, answer.text
        assert [answer.json()] == app.database.payments(ref) == until(lambda: messages(ref))
    assert answer.headers["idempotent-replayed"] == "true"
    assert len(app.database.rows(f"SELECT 1 FROM onceward_receipts WHERE key = '{ref}'")) == 1


@among(OUTERS)
class TestTheInnerLayerWins:
    @ACCOUNTS
    def test_the_receipt_answers_if_the_cluster_has_lost_the_key(self, app: App, headers: dict[str, str]) -> None:
        assert_paid_once(app, ref := name(), **headers)
        assert app.retry("other", user=ref, key=ref, **headers).status_code == 422
        assert onceward.request("DELETE", f"/v1/idempotency/{ref}/{ref}").status_code == 204
        assert_paid_once(app, ref, **headers)

    @ACCOUNTS
    def test_the_outer_layer_stores_no_failure(self, app: App, headers: dict[str, str]) -> None:
        failures = [({"then": "raise"}, 500), ({"status": 402}, 402), ({"stranger": 1}, 401)]
        for orders, status in [*failures, ({"sql": at_commit("SELECT fail(23514)")}, 500)]:
            ref = name()
            assert app.pay(ref, **orders, **headers).status_code == status, orders
            assert (app.database.payments(ref), messages(ref), record(ref, ref).get("code")) == ([], [], "not_found")
            assert_paid_once(app, ref, **headers)

    @ACCOUNTS
    def test_concurrent_copies_pay_once(self, app: App, headers: dict[str, str]) -> None:
        refs = sorted([name() for _ in range(3)] * 4)
        with ThreadPoolExecutor(len(refs)) as threads:
            assert {answer.status_code for answer in threads.map(lambda ref: app.retry(ref, **headers), refs)} == {201}
        for ref in set(refs):
            assert_paid_once(app, ref, **headers)

    def test_after_a_kill_the_retry_pays(self, app: App) -> None:
        for orders in {"between": 1}, {"then": "die"}:
            ref = name()
            assert app.pay(ref, **orders) is None
            app.restart()
            assert_paid_once(app, ref)

    def test_it_warns_once_of_the_further_calls(self, app: App) -> None:
        app.kill()
        app.log.write_text("")
        app.restart()
        assert_paid_once(app, name())
        assert_paid_once(app, name())
        log = app.log.read_text()
        assert (log.count("`when`"), log.count("ran no statement")) == (1, 0), log


@among([(kind, {"key_header": "X-Key"}) for kind in ("django", "flask", "fastapi")])
def test_the_inner_layer_takes_the_key_from_the_header_of_the_outer_one(app: App) -> None:
    ref = name()
    assert http.post(f"{app.url}/pay?ref={ref}", headers={"x-user": ref, "x-key": ref}).status_code == 201
    assert app.database.rows("SELECT key FROM onceward_receipts") == [(ref,)]


@among([OUTERS[0], OUTERS[2]])
@pytest.mark.parametrize("path", ["blocking", "awaiting", "rest", "ninja/pay"])
def test_the_inner_layer_wins_in_each_kind_of_django_view(app: App, path: str) -> None:
    assert_paid_once(app, name(), path=path)


@among(SAME_DATABASE)
class TestAnOuterReceiptInDjango:
    def test_it_serves_a_route_with_the_same_database(self, app: App) -> None:
        ref = name()
        assert app.pay(ref, then="raise").status_code == 500
        assert_paid_once(app, ref)
        assert "`when`" not in app.log.read_text()
        assert_paid_once(app, name(), path="brief")
        assert "ignored: ttl." in app.log.read_text()

    def test_a_view_that_misses_its_database_causes_one_warning(self, app: App) -> None:
        assert [app.retry(name(), path="elsewhere").status_code for _ in range(2)] == [201, 201]
        assert app.log.read_text().count("ran no statement") == 1
