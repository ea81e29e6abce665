"""A route's receipt inside app-wide middleware, judged by the rows in the database and the messages in the cluster."""

import json
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from kit import App, messages, name, record, until

KINDS = ["django", "django-atomic", "django-async", "flask", "fastapi", "fastapi-async"]
OUTERS = [(kind, {}) for kind in KINDS] + [("django", {"database": "other"})]
SAME_DATABASE = [(kind, {"database": "default"}) for kind in KINDS[1:3]]


def among(setups: list[tuple[str, dict[str, str]]]) -> Any:
    return pytest.mark.parametrize("app", setups, indirect=True, ids=str, scope="module")


@pytest.fixture(scope="module")
def app(request: pytest.FixtureRequest, postgres: Callable[..., Any], tmp_path_factory: pytest.TempPathFactory) -> Iterator[App]:
    (kind, outer), log = request.param, tmp_path_factory.mktemp("app") / "log"
    with log.open("a") as file:
        database = postgres(kind)
        other = postgres(kind) if "database" in outer else database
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


def assert_refused(app: App, difference: str, **options: Any) -> None:
    ref, start = name(), len(app.log.read_text())
    assert [app.pay(ref, **options).status_code for _ in range(2)] == [500, 500]
    assert (app.database.payments(ref), messages(ref), record(ref, ref).get("code")) == ([], [], "not_found")
    # Each of the two reaches the inner layer, so none is a replay.
    until(lambda: len(re.findall(f"differs in {difference}.*`when`", app.log.read_text()[start:])) >= 2)


@among(OUTERS)
def test_a_receipt_that_the_outer_layer_lacks_is_refused_until_when_leaves_its_route_out(app: App) -> None:
    assert_refused(app, "database")
    assert_paid_once(app, name(), **{"left-out": 1})


@among(SAME_DATABASE)
class TestAnOuterReceiptInDjango:
    @pytest.mark.parametrize("path", ["pay", "blocking", "rest", "ninja/pay"])
    def test_it_serves_an_equal_layer(self, app: App, path: str) -> None:
        ref = name()
        assert app.pay(ref, path, then="raise").status_code == 500
        assert_paid_once(app, ref, path=path)

    def test_another_account_or_option_is_refused(self, app: App) -> None:
        assert_refused(app, "account", **{"api-key": name()})
        assert_refused(app, "ttl", path="brief")

    def test_a_view_that_misses_its_database_causes_one_warning(self, app: App) -> None:
        assert [app.retry(name(), path="elsewhere").status_code for _ in range(2)] == [201, 201]
        assert app.log.read_text().count("ran no statement") == 1
