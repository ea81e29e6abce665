"""Two limiters share a bucket only if they name the same scope or the same stored policy."""

from contextlib import ExitStack
from typing import Any

import pytest
import sites
from django.conf.urls.i18n import i18n_patterns
from django.core.handlers.wsgi import WSGIHandler
from django.http import HttpResponse
from django.test import override_settings
from django.urls import include, path
from django.utils.decorators import method_decorator
from django.views import View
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
def test_middleware_with_a_rate_and_resets_needs_a_scope(site: Any) -> None:
    login = {"key": ann, "resets": [200]}
    with pytest.raises(ValueError, match=r"resets.*give this limit a scope"):
        site(a=[login | {"limit": "2/day"}])
    with pytest.raises(ValueError, match=r"resets.*move the rate into a limit of its own"):
        site(a=[login | {"limit": ["2/day", "api"]}])
    assert site(a=[login | {"limit": "1/day", "scope": "login"}, login | {"limit": "api"}])("/a", "/a") == [200, 200]


@every_adapter
@pytest.mark.parametrize("policy", [{"limit": ["4/h", "api"]}, {"slots": "jobs"}, {"reserve": {"tokens": 1}}], ids=str)
def test_no_error_suggests_a_scope_for_a_stored_policy(site: Any, policy: Layer) -> None:
    layers = [{"limit": "4/h"}, {"limit": "4/h"} | policy]
    for ordered in layers, layers[::-1]:
        with pytest.raises(ValueError, match=r"buckets: move the rate into a limit of its own.*one limit in both places"):
            site(a=ordered)


@of_routes
def test_two_limiters_with_resets_on_one_route_are_refused(site: Any) -> None:
    with refused():
        site(a=[{"limit": "5/15min", "key": ann, "resets": [200]}] * 2)


def test_a_second_client_of_the_same_nodes_is_never_refused() -> None:
    _shop = wsgi.RateLimit(Flask("shop"), Onceward("http://fake"), "9/h")
    _admin = wsgi.RateLimit(Flask("admin"), Onceward("http://fake"), "9/h")


def test_the_middleware_of_a_starlette_route_needs_a_scope_for_resets(fake_async: AsyncOnceward) -> None:
    with pytest.raises(ValueError, match=r"resets.*scope"):
        Route("/", lambda _: Response(), middleware=[Middleware(asgi.RateLimit, fake_async, "2/h", key=ann, resets=[200])])


def test_two_applications_of_one_client_with_different_keys_are_refused(fake: Onceward) -> None:
    _shop = wsgi.RateLimit(Flask("shop"), fake, "9/h")
    with refused():
        wsgi.RateLimit(Flask("admin"), fake, "9/h", key=ann)


def test_each_mounted_application_has_its_buckets_whatever_its_parameters_are(fake_async: AsyncOnceward) -> None:
    app, versions = FastAPI(), FastAPI()
    app.mount("/{tenant}", versions)
    for name in "ab":
        versions.mount(f"/{name}", Starlette(middleware=[Middleware(asgi.RateLimit, fake_async, "1/h")]))
    http = TestClient(asgi.RateLimit(app, fake_async, "1/h", when=lambda _: False))
    assert [http.get(url).status_code for url in ("/x/a/", "/x/b/", "/y/a/", "/y/b/")] == [404, 404, 429, 429]


def test_a_login_in_a_mounted_application_clears_only_its_own_layer(fake_async: AsyncOnceward) -> None:
    app, mounted = FastAPI(), FastAPI()
    app.mount("/", mounted)
    mounted.get("/{name}")(lambda: "ok")
    mounted.add_middleware(asgi.RateLimit, fake_async, "1/h", key=ann, when=lambda it: it.path == "/login", resets=[200])
    mounted.add_middleware(asgi.RateLimit, fake_async, "1/h", key=ann, when=lambda it: it.path == "/code")
    assert [TestClient(app).get(url).status_code for url in ("/code", "/login", "/login", "/code")] == [200, 200, 200, 429]


def test_no_request_refuses_the_dependencies_of_a_mounted_application(fake_async: AsyncOnceward) -> None:
    app, mounted, routes = FastAPI(), FastAPI(), Routes(fake_async)
    app.mount("/", mounted)
    routes.install(mounted)
    mounted.get("/", dependencies=[Depends(routes.limit("2/h")), Depends(routes.limit("2/h"))])(lambda: "ok")
    assert [TestClient(app).get("/").status_code for _ in range(2)] == [200, 429]


def test_the_middleware_of_starlettes_routes_shares_its_buckets(fake_async: AsyncOnceward) -> None:
    layers = {name: [Middleware(asgi.RateLimit, fake_async, "2/h", key=lambda _: "ann")] for name in "ab"}
    http = TestClient(Starlette(routes=[Route(f"/{name}", lambda _: Response(), middleware=layers[name]) for name in "ab"]))
    assert [http.get(f"/{name}").status_code for name in "aba"] == [200, 200, 429]


def test_the_limits_of_a_router_and_of_its_route_are_refused_at_startup(fake_async: AsyncOnceward) -> None:
    app, router, routes = FastAPI(), APIRouter(), Routes(fake_async)
    routes.install(app)
    router.get("/", dependencies=[Depends(routes.limit("9/h", key=ann))])(lambda: "ok")
    app.include_router(router, dependencies=[Depends(routes.limit("9/h"))])
    with refused(), TestClient(app):
        pass


def test_each_method_of_a_class_in_flask_has_its_buckets(fake: Onceward) -> None:
    class Items(MethodView):
        decorators = (limit(fake, "4/h"),)

        @limit(fake, "1/h")
        def get(self) -> str:
            return ""

        @limit(fake, "1/h")
        def post(self) -> str:
            return ""

    app = Flask("app")
    app.add_url_rule("/", view_func=Items.as_view("items"))
    answers = [app.test_client().open("/", method=method) for method in ("GET", "POST", "HEAD", "POST")]
    assert [answer.status_code for answer in answers] == [200, 200, 429, 429]
    assert not fake.check("4/h", "items:127.0.0.1").allowed


@pytest.fixture
def django_statuses(cluster: FakeCluster, ending: ExitStack) -> Any:
    ending.enter_context(override_settings(ONCEWARD={"nodes": ["http://fake"], "transport": cluster}))

    def statuses(patterns: list[Any], *paths: str) -> list[int]:
        urls = type("Urls", (), {"urlpatterns": patterns})
        with override_settings(ROOT_URLCONF=urls, MIDDLEWARE=["django.middleware.locale.LocaleMiddleware"]):
            post = sites.caller("django-view", WSGIHandler(), ending)
            return [post(one).status_code for one in paths]

    return statuses


@pytest.mark.parametrize("names", [(None, None), ("a", "b")])
def test_each_url_of_a_django_view_has_its_buckets_in_all_languages(django_statuses: Any, names: Any) -> None:
    def view(_: object, **__: str) -> HttpResponse:
        return HttpResponse()

    def limited_for_each_request(request: Any) -> Any:
        return django.limit("1/h")(view)(request)

    first, second = django.limit("1/h")(view), django.limit("1/h")(view)
    patterns = i18n_patterns(path("a/<item>", first, name=names[0]), path("b", second, name=names[1]))
    patterns.append(path("c", limited_for_each_request))
    assert django_statuses(patterns, "/de/a/1", "/de/b", "/c", "/fr/a/2", "/fr/b", "/c") == [200] * 3 + [429] * 3


def test_no_request_refuses_the_decorators_of_a_django_method(django_statuses: Any) -> None:
    class Items(View):
        @method_decorator(django.limit("2/h"))
        @method_decorator(django.limit("2/h"))
        def post(self, _: object) -> HttpResponse:
            return HttpResponse()

    assert django_statuses([path("", Items.as_view())], "/", "/") == [200, 429]


def in_function(app: Any) -> Any:
    async def wrapper(scope: Any, receive: Any, send: Any) -> None:
        await app(scope, receive, send)

    return wrapper


def mount_in_router(app: FastAPI, prefix: str, inner: FastAPI) -> None:
    router = APIRouter()
    router.mount("/", inner)
    app.include_router(router, prefix=prefix)


MOUNTS = {
    "mount": lambda app, prefix, inner: app.mount(prefix, inner),
    "function": lambda app, prefix, inner: app.mount(prefix, in_function(inner)),
    "router": mount_in_router,
}
PLACES = MOUNTS | {"include": lambda app, prefix, inner: app.include_router(inner.router, prefix=prefix)}
# Only the customer's login succeeds. It clears its own count, and no parameter gives the staff's login another bucket.
LOGINS = ["/staff/x/login", "/customers/login", "/customers/login", "/staff/y/login"]
APART = [401, 200, 200, 429]


def fastapi_logins(place: str, make: Any, app: FastAPI, resets: Any) -> list[int]:
    PLACES[place](app, "/customers", make(200, [200]))
    PLACES[place](app, "/staff/{team}", make(401, resets))
    with TestClient(app) as http:
        return [http.post(url).status_code for url in LOGINS]


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("resets", [None, [200]], ids=str)
def test_the_logins_of_a_fastapi_factory_are_apart(fake_async: AsyncOnceward, place: str, resets: Any) -> None:
    app, routes = FastAPI(), Routes(fake_async)
    routes.install(app)

    def make(status: int, resets: Any) -> FastAPI:
        inner = FastAPI()
        routes.install(inner)
        inner.post("/login", dependencies=[Depends(routes.limit("1/h", key=ann, resets=resets))])(lambda: Response(None, status))
        return inner

    assert fastapi_logins(place, make, app, resets) == APART


def test_the_logins_of_a_router_that_is_included_twice_are_apart(fake_async: AsyncOnceward) -> None:
    app, router, routes = FastAPI(), APIRouter(), Routes(fake_async)
    routes.install(app)

    @router.post("/login", dependencies=[Depends(routes.limit("1/h", key=ann, resets=[200]))])
    def login(team: str = "") -> Response:
        return Response(None, 401 if team else 200)

    for prefix in "/customers", "/staff/{team}":
        app.include_router(router, prefix=prefix)
    assert [TestClient(app).post(url).status_code for url in LOGINS] == APART


@pytest.mark.parametrize("place", MOUNTS)
def test_the_middleware_of_any_mount_resets_without_a_scope(fake_async: AsyncOnceward, place: str) -> None:
    def make(status: int, resets: Any) -> FastAPI:
        inner = FastAPI()
        inner.add_middleware(asgi.RateLimit, fake_async, "1/h", key=ann, resets=resets)
        inner.post("/login")(lambda: Response(None, status))
        return inner

    assert fastapi_logins(place, make, FastAPI(), [200]) == APART


@pytest.mark.parametrize("resets", [None, [200]], ids=str)
def test_django_logins_with_the_same_name_are_apart(django_statuses: Any, resets: Any) -> None:
    def make(status: int, resets: Any) -> Any:
        class Login(View):
            def post(self, *_: object, **__: str) -> HttpResponse:
                return HttpResponse(status=status)

        return include([path("login", django.limit("1/h", key=ann, resets=resets)(Login.as_view()), name="login")])

    assert django_statuses([path("customers/", make(200, [200])), path("staff/<team>/", make(401, resets))], *LOGINS) == APART


@pytest.mark.parametrize("framework", ["flask", "fastapi", "django"])
@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(("scope", "resets", "is_refused"), [(None, [200], True), ("", [200], False), (None, None, False)])
def test_a_route_with_an_empty_scope_resets_no_middleware_without_one(
    fake: Onceward, fake_async: AsyncOnceward, framework: str, order: int, scope: Any, resets: Any, is_refused: bool
) -> None:
    around, own = {"limit": "5/15min", "key": ann, "scope": scope}, {"limit": "5/15m", "key": ann, "scope": "", "resets": resets}
    steps = {
        "flask": [lambda: wsgi.RateLimit(None, fake, **around), lambda: limit(fake, **own)],
        "fastapi": [lambda: asgi.RateLimit(None, fake_async, **around), lambda: Routes(fake_async).limit(**own)],
        "django": [lambda: django.RateLimit(in_function(None)), lambda: django.limit(**own)],
    }[framework][::order]
    with override_settings(ONCEWARD={"nodes": ["http://fake"]}, ONCEWARD_LIMITS=[around]):
        steps[0]()
        steps[0]()
        with refused() if is_refused else ExitStack():
            steps[1]()
