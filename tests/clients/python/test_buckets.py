"""Two limiters share a bucket only if they name the same scope or the same stored policy."""

from contextlib import ExitStack
from typing import Any

import pytest
import sites
from django.core.handlers.wsgi import WSGIHandler
from django.http import HttpResponse
from django.test import override_settings
from django.urls import path
from fastapi import APIRouter, Depends, FastAPI
from flask import Flask
from flask.views import MethodView
from sites import Layer
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.responses import Response
from starlette.routing import Route
from starlette.testclient import TestClient

from onceward_client import AsyncOnceward, Onceward, asgi, django, wsgi
from onceward_client.fastapi import Routes
from onceward_client.flask import limit
from onceward_client.testing import FakeCluster

every_adapter = pytest.mark.parametrize("kind", sites.MIDDLEWARE + sites.OF_ROUTES)
of_routes = pytest.mark.parametrize("kind", sites.OF_ROUTES)


def ann(_: object) -> str:
    return "ann"


def refused() -> Any:
    return pytest.raises(ValueError, match=r"share their buckets.*scope")


@pytest.fixture
def site(kind: str, cluster: FakeCluster, ending: ExitStack) -> Any:
    """Gets the layers of each route, and returns a function for the statuses of requests."""
    client = {"nodes": ["http://fake"], "transport": cluster}

    def start(**routes: list[Layer]) -> Any:
        app = sites.application(kind, client, routes, lambda query, _: (int(query.get("status", 200)), b""), ending)
        post = sites.caller(kind, app, ending)
        return lambda *paths: [post(one).status_code for one in paths]

    return start


@every_adapter
@pytest.mark.parametrize(
    "second", [{"limit": "5/15min"}, {"limit": ["api", "5 per 15 Minutes"]}, {"reserve": {"5.0r/15m": 1}}], ids=str
)
def test_a_second_limiter_with_an_equal_rate_is_refused_at_setup(site: Any, second: Layer) -> None:
    with refused():
        site(a=[{"limit": "5/15min", "key": ann}, second])


@every_adapter
@pytest.mark.parametrize(("scopes", "admitted"), [(("a", "b"), 4), ((None, "b"), 4), (("a", "a"), 2), (("", ""), 2)])
def test_scopes_say_which_limiters_share(site: Any, scopes: tuple[str | None, str], admitted: int) -> None:
    statuses = site(a=[{"limit": "4/h", "scope": scope} for scope in scopes])
    assert statuses(*["/a"] * 5).count(200) == admitted


@pytest.mark.parametrize("kind", sites.MIDDLEWARE)
def test_middleware_without_a_scope_does_not_share_with_an_empty_one(site: Any) -> None:
    with refused():
        site(a=[{"limit": "4/h"}, {"limit": "4/h", "scope": ""}])


def test_rates_are_equal_if_a_node_gives_them_one_bucket(onceward: Onceward, account: str) -> None:
    pairs = [("1/week", "1 per 7 days"), ("1/d", "1/24h"), ("1/2h", "0.5/hour"), ("1/h", "01/1hr"), ("1/year", "1/365d")]
    for first, second in pairs:
        key = f"{account} {first}"
        is_shared = onceward.check(first, key).allowed and not onceward.check(second, key).allowed
        client = Onceward("http://fake")
        with refused() if is_shared else ExitStack():
            wsgi.RateLimit(wsgi.RateLimit(None, client, first), client, second)


@of_routes
def test_a_stored_policy_in_the_list_merges_no_routes(site: Any, cluster: FakeCluster, fake: Onceward) -> None:
    cluster.limit("api", 100)
    statuses = site(a=[{"limit": ["2/day", "api"], "key": ann}], b=[{"limit": ["2/day", "api"], "key": ann}])
    assert statuses("/a", "/a", "/a", "/b", "/b", "/b") == [200, 200, 429] * 2
    assert fake.usage("api", "ann").used == 4


@of_routes
def test_a_login_resets_only_its_own_buckets(site: Any, fake: Onceward) -> None:
    guesses = {"limit": ["2/day", "api"], "key": ann}
    statuses = site(login=[guesses | {"resets": [302]}], code=[guesses])
    assert statuses("/code", "/code", "/login", "/login?status=302") == [200, 200, 200, 302]
    assert fake.usage("api", "ann").used == 0
    assert statuses("/code", "/login", "/login", "/login") == [429, 200, 200, 429]


def test_a_factory_makes_the_same_limiters_again(fake: Onceward, fake_async: AsyncOnceward) -> None:
    routes = Routes(fake_async)
    for left in ("8", "7"):
        flask, fastapi = Flask("app"), FastAPI()
        flask.wsgi_app = wsgi.RateLimit(flask.wsgi_app, fake, "9/h", key=lambda _: "flask")
        flask.get("/")(limit(fake, "99/h")(lambda: "ok"))
        fastapi.add_middleware(asgi.RateLimit, fake_async, "9/h", key=lambda _: "fastapi")
        routes.install(fastapi)
        fastapi.get("/", dependencies=[Depends(routes.limit("99/h"))])(lambda: "ok")
        for answer in flask.test_client().get("/"), TestClient(fastapi).get("/"):
            assert (answer.status_code, answer.headers["ratelimit-remaining"]) == (200, left)


@pytest.mark.parametrize("kind", sites.MIDDLEWARE)
def test_a_login_clears_no_limiter_without_resets_in_another_process(
    kind: str, cluster: FakeCluster, fake: Onceward, ending: ExitStack
) -> None:
    cluster.limit("api", 100)
    layers = [{"limit": ["2/day", "api"], "key": ann, "resets": [200]}]
    app = sites.application(kind, {"nodes": ["http://fake"], "transport": cluster}, {"": layers}, lambda *_: (200, b""), ending)
    log_in = sites.caller(kind, app, ending)
    guesses = [(fake.check("2/day", "ann").allowed, log_in("/").status_code) for _ in range(3)]
    assert guesses == [(True, 200), (True, 200), (False, 200)]
    assert (fake.check("api", "ann").allowed, log_in("/").status_code, fake.usage("api", "ann").used) == (True, 200, 0)


@every_adapter
def test_two_limiters_with_resets_are_refused(site: Any) -> None:
    with refused():
        site(a=[{"limit": "5/15min", "key": ann, "resets": [200]}] * 2)


@pytest.fixture
def url(account: str) -> str:
    """The URL of a cluster that no other test names. Nothing calls it."""
    return f"http://{account}.invalid"


def test_two_clients_of_the_same_nodes_are_one_unless_they_are_fakes(url: str) -> None:
    apps = [wsgi.RateLimit(Flask("shop"), Onceward(url), "9/h")]
    with refused():
        wsgi.RateLimit(Flask("admin"), Onceward(url), "9/h")
    with refused(), override_settings(ONCEWARD={"nodes": [url]}, ONCEWARD_LIMITS=[{"limit": "9/h"}]):
        django.RateLimit(lambda _: HttpResponse())
    apps.append(wsgi.RateLimit(Flask("admin"), Onceward(f"{url}:1"), "9/h"))
    apps.append(wsgi.RateLimit(Flask("shop"), Onceward(url, transport=FakeCluster()), "9/h"))
    apps.append(wsgi.RateLimit(Flask("admin"), Onceward(url, transport=FakeCluster()), "9/h"))


def protect(app: Flask, url: str) -> Flask:
    app.wsgi_app = wsgi.RateLimit(app.wsgi_app, Onceward(url), "5/15min", key=ann, resets=[200], when=lambda _: False)
    return app


def test_a_helper_with_resets_is_refused_at_its_second_place(url: str) -> None:
    _login = protect(Flask("login"), url)
    with refused():
        protect(Flask("otp"), url)


def test_each_test_may_build_its_application_and_its_client_again(url: str) -> None:
    def create_app() -> Flask:
        return protect(Flask("app"), url)

    protect(Flask("dropped"), url)
    kept = protect(Flask("kept"), url)
    kept.test_client().get("/")
    _of_module = create_app()
    _of_test = create_app()


def test_two_routes_of_starlette_with_resets_from_one_helper_are_refused(fake_async: AsyncOnceward) -> None:
    def guard() -> list[Middleware]:
        return [Middleware(asgi.RateLimit, fake_async, "2/h", key=ann, resets=(200,))]

    def statuses(*layers: list[Middleware]) -> list[int]:
        routes = [Route(f"/{index}", lambda _: Response(), middleware=own) for index, own in enumerate(layers)]
        return [TestClient(app).get(route.path).status_code for app in [Starlette(routes=routes)] for route in routes]

    with refused():
        statuses(guard(), guard())
    assert statuses(both := guard(), both) == [200, 200]


def test_two_applications_of_one_client_are_refused(fake: Onceward) -> None:
    _shop = wsgi.RateLimit(Flask("shop"), fake, "9/h")
    with refused():
        wsgi.RateLimit(Flask("admin"), fake, "9/h")


def test_two_mounted_applications_are_refused(fake_async: AsyncOnceward) -> None:
    app = FastAPI()
    for name in "ab":
        app.mount(f"/{name}", Starlette(middleware=[Middleware(asgi.RateLimit, fake_async, "9/h")]))
    assert TestClient(app).get("/a/").status_code == 404
    with refused():
        TestClient(app).get("/b/")


def test_one_layer_on_several_routes_of_starlette_stays_one(fake_async: AsyncOnceward) -> None:
    layers = [Middleware(asgi.RateLimit, fake_async, "2/h")]
    http = TestClient(Starlette(routes=[Route(f"/{name}", lambda _: Response(), middleware=layers) for name in "ab"]))
    assert [http.get(f"/{name}").status_code for name in "aba"] == [200, 200, 429]


def test_the_limits_of_a_router_and_of_its_route_are_refused_at_startup(fake_async: AsyncOnceward) -> None:
    app, router, routes = FastAPI(), APIRouter(), Routes(fake_async)
    routes.install(app)
    router.get("/", dependencies=[Depends(routes.limit("9/h", key=ann))])(lambda: "ok")
    app.include_router(router, dependencies=[Depends(routes.limit("9/h"))])
    with refused(), TestClient(app):
        pass


def test_two_methods_of_a_class_in_flask_need_one_limiter_or_scopes(fake: Onceward) -> None:
    def statuses(reading: Any, writing: Any) -> list[int]:
        app, view = Flask("app"), type("Items", (MethodView,), {"get": reading(lambda _: ""), "post": writing(lambda _: "")})
        app.testing = True
        app.add_url_rule("/", view_func=view.as_view("items"))
        return [app.test_client().open("/", method=method).status_code for method in ("GET", "POST")]

    with refused():
        statuses(limit(fake, "1/h"), limit(fake, "1/h"))
    assert statuses(both := limit(fake, "1/h"), both) == [200, 429]


@pytest.mark.parametrize(("names", "statuses"), [((None, None), [200, 500]), (("a", "b"), [200, 200])])
def test_two_urls_of_a_django_view_need_names(cluster: FakeCluster, ending: ExitStack, names: Any, statuses: list[int]) -> None:
    def view(_: object) -> HttpResponse:
        return HttpResponse()

    def limited_for_each_request(request: Any) -> Any:
        return django.limit("1/h")(view)(request)

    ending.enter_context(override_settings(ONCEWARD={"nodes": ["http://fake"], "transport": cluster}))
    first, second = django.limit("1/h")(view), django.limit("1/h")(view)
    patterns = [path("a", first, name=names[0]), path("b", second, name=names[1]), path("c", limited_for_each_request)]
    ending.enter_context(override_settings(ROOT_URLCONF=type("Urls", (), {"urlpatterns": patterns})))
    post = sites.caller("django-view", WSGIHandler(), ending)
    assert [post(f"/{name}").status_code for name in "abcc"] == [*statuses, 200, 429]
