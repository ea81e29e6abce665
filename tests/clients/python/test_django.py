"""The middleware and the decorators in Django and Django REST framework, under WSGI and ASGI."""

import asyncio
import itertools
import uuid
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import django_settings  # noqa: F401
import httpx
import pytest
from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.wsgi import WSGIHandler
from django.http import Http404, HttpResponse
from django.template import engines
from django.template.response import SimpleTemplateResponse
from django.test import override_settings
from django.urls import path
from django.utils.decorators import method_decorator
from django.views import View

KEYS, LIMITS = "onceward_client.django.Idempotency", "onceward_client.django.RateLimit"
KEYED = {"idempotency-key": "k"}
SHOP = "https://shop.example.com"


class ByHeader:
    def authenticate(self, request):
        name = request.headers.get("authorization")
        return name and (SimpleNamespace(pk=name, is_authenticated=True), None)

    def authenticate_header(self, request):
        return "Name"


def user(request):
    return request.user.is_authenticated and request.user.pk


def ann(_):
    return "ann"


def read_form(get_response):
    return lambda request: (request.POST, get_response(request))[1]


def read_stream(get_response):
    return lambda request: (request.read(), get_response(request))[1]


@pytest.fixture(params=["wsgi", "asgi"])
def site(request, cluster, ending):
    """Returns a function that sends requests to a site with these views and settings."""
    ending.enter_context(override_settings(ONCEWARD={"nodes": ["http://fake"], "transport": cluster}))

    def start(views, **more):
        urls = type("Urls", (), {"urlpatterns": [path(name, view, name=name) for name, view in views.items()]})
        ending.enter_context(override_settings(ROOT_URLCONF=urls, **more))
        if request.param == "wsgi":
            return httpx.Client(transport=httpx.WSGITransport(WSGIHandler()), base_url="http://app").request
        http = httpx.AsyncClient(transport=httpx.ASGITransport(ASGIHandler()), base_url="http://app")
        return lambda *arguments, **options: asyncio.run(http.request(*arguments, **options))

    return start


@pytest.fixture
def decorators(site):
    from onceward_client import django

    return django


def test_strangers_do_not_share_an_account(site):
    middleware = [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ]
    send = site({"": lambda _: HttpResponse()}, MIDDLEWARE=[*middleware, KEYS], ONCEWARD_IDEMPOTENCY={"account": user})
    assert send("POST", "/", headers=KEYED).status_code == 401


@pytest.mark.parametrize(
    ("middleware", "size"), [([f"{__name__}.read_form", KEYS], 3), ([KEYS], 3_000_000)], ids=["read", "large"]
)
def test_an_upload_works_with_a_key_as_it_does_without(site, middleware, size):
    numbers = itertools.count(1)

    def upload(request):
        return HttpResponse(f"{next(numbers)} {request.POST['title']} {len(request.FILES['file'].read())}")

    send = site({"": upload}, MIDDLEWARE=middleware, ONCEWARD_IDEMPOTENCY={"account": ann, "max_body_bytes": 4_000_000})

    def post(title="cat", byte=b"a"):
        return send("POST", "/", headers=KEYED, data={"title": title}, files={"file": byte * size})

    assert [post().text, post().text] == [f"1 cat {size}"] * 2
    assert [post(title="dog").status_code, post(byte=b"b").status_code] == [422, 422]


def test_a_page_reads_refusals_and_replays_beside_a_cors_middleware_further_inside(site):
    send = site(
        {"": lambda _: HttpResponse()},
        MIDDLEWARE=[LIMITS, KEYS, "corsheaders.middleware.CorsMiddleware"],
        CORS_ALLOWED_ORIGINS=[SHOP],
        ONCEWARD_LIMITS=[{"limit": "2/hour"}],
        ONCEWARD_IDEMPOTENCY={"account": ann},
    )
    for status in (200, 200, 429):
        preflight = send("OPTIONS", "/", headers={"origin": SHOP, "access-control-request-method": "POST"})
        answer = send("POST", "/", headers=KEYED | {"origin": SHOP})
        seen = [(one.status_code, one.headers.get("access-control-allow-origin")) for one in (preflight, answer)]
        assert seen == [(200, SHOP), (status, SHOP)]


def test_a_decorator_limits_one_view(site, decorators):
    limited = decorators.limit("1/hour", refusal=lambda request, _: f"slow down at {request.path}")

    async def awaited(_):
        return HttpResponse()

    @method_decorator(limited, name="dispatch")
    class Dispatched(View):
        def get(self, _):
            raise Http404

    class Method(View):
        @limited
        def get(self, _):
            return HttpResponse()

    views = {"plain": limited(lambda _: HttpResponse()), "async": limited(awaited), "method": Method.as_view()}
    send = site(views | {"dispatched": Dispatched.as_view()})
    for name, status in [*((name, 200) for name in views), ("dispatched", 404)]:
        first, second = send("GET", f"/{name}"), send("GET", f"/{name}")
        assert (first.status_code, first.headers["ratelimit-limit"]) == (status, "1")
        assert (second.status_code, second.text) == (429, f"slow down at /{name}")
    with pytest.raises(ValueError, match="is no rate"):
        decorators.limit("1/huor")


def test_a_decorator_runs_one_view_once_for_each_key(site, decorators):
    numbers, once = itertools.count(1), decorators.idempotent(account=ann)

    @once
    def page(request):
        return SimpleTemplateResponse(engines["django"].from_string("{{ n }}"), {"n": f"{next(numbers)} {request.onceward.key}"})

    @once
    async def awaited(request):
        return HttpResponse(f"{next(numbers)} {request.body.decode()}")

    send = site({"page": page, "async": awaited})
    answers = [send("POST", f"/{name}", headers={"idempotency-key": name}, content="abc") for name in ["page", "async"] * 2]
    assert [answer.text for answer in answers] == ["1 page", "2 abc"] * 2


@pytest.mark.parametrize("layer", ["middleware", "decorator", "rest_framework"])
def test_the_key_has_its_own_header_and_only_the_amount_must_be_repeated(site, decorators, layer):
    from rest_framework.decorators import api_view

    def amount(request, _):
        return (request.data if layer == "rest_framework" else request.POST)["amount"]

    numbers, options = itertools.count(1), {"account": ann, "key_header": "X-Key", "fingerprint": amount}

    def pay(request):
        return HttpResponse(f"{next(numbers)} {request.POST['trace']}")

    if layer == "middleware":
        send = site({"": pay}, MIDDLEWARE=[KEYS], ONCEWARD_IDEMPOTENCY=options)
    else:
        view = decorators.idempotent(**options)(pay)
        send = site({"": api_view(["POST"])(view) if layer == "rest_framework" else view})
    forms = [{"amount": 1, "trace": "a"}, {"amount": 1, "trace": "b"}, {"amount": 2, "trace": "a"}]
    first, retry, other = (send("POST", "/", headers={"x-key": "k"}, data=form) for form in forms)
    assert (first.text, retry.text, other.status_code) == ("1 a", "1 a", 422)


@pytest.mark.parametrize("is_parsed_before", [False, True])
def test_the_decorators_see_the_user_of_rest_framework(site, decorators, is_parsed_before):
    from rest_framework.decorators import api_view
    from rest_framework.exceptions import ValidationError
    from rest_framework.response import Response
    from rest_framework.views import APIView

    numbers = itertools.count(1)

    class Payments(APIView):
        def check_permissions(self, request):
            return is_parsed_before and request.data

        @decorators.idempotent(account=user)
        def post(self, request):
            charge = {"charge": next(numbers), "token": request.onceward.token}
            if not request.data["amount"]:
                raise ValidationError(charge)
            return Response(charge, 201)

    @api_view(["GET"])
    @decorators.limit("1/hour", key=user)
    def report(request):
        return Response(request.user.pk)

    send = site({"pay": Payments.as_view(), "report": report})

    def pay(name, key="k", amount=1):
        answer = send(
            "POST", "/pay", headers={"idempotency-key": key} | ({"authorization": name} if name else {}), json={"amount": amount}
        )
        return answer.status_code, answer.json().get("charge")

    assert [pay("ann"), pay("ann"), pay("bob"), pay(None)] == [(201, 1), (201, 1), (201, 2), (401, None)]
    assert [pay("ann", amount=2), pay("ann", "zero", 0), pay("ann", "zero", 0)] == [(422, None), (400, "3"), (400, "3")]
    answers = [send("GET", "/report", headers={"authorization": name}) for name in ("ann", "bob", "ann")]
    assert [(one.status_code, one.headers["ratelimit-limit"]) for one in answers] == [(200, "1"), (200, "1"), (429, "1")]


def test_a_decorator_above_the_route_of_ninja_raises(decorators):
    from ninja import Router

    Router().post("/")(decorators.limit("1/s")(lambda request: None))
    with pytest.raises(TypeError, match="put it below"):
        decorators.limit("1/s")(Router().post("/")(lambda request: None))


@pytest.mark.parametrize("is_async", [False, True])
def test_the_decorators_see_the_user_and_the_response_of_ninja(site, decorators, is_async):
    from ninja import NinjaAPI, Status
    from ninja.errors import HttpError

    api, numbers = NinjaAPI(auth=lambda request: request.headers["x-user"], urls_namespace=uuid.uuid4().hex), itertools.count(1)

    def pay(request, status: int):
        if status >= 400:
            raise HttpError(status, str(next(numbers)))
        return Status(status, next(numbers) // (status == 201))

    async def pay_async(request, status: int):
        return pay(request, status)

    view = decorators.idempotent(account=lambda request: request.auth)(pay_async if is_async else pay)
    api.post("/", response={201: str | int})(decorators.limit("6/hour", key=lambda request: request.auth)(view))
    send = site({"": api.urls})

    def post(status, name="ann"):
        answer = send("POST", f"/?status={status}", headers={"idempotency-key": str(status), "x-user": name})
        return answer.status_code, answer.status_code < 429 and answer.json(), answer.headers.get("ratelimit-remaining")

    assert [post(201), post(201), post(201, "bob")] == [(201, 1, "5"), (201, 1, "4"), (201, 2, "5")]
    assert [post(402), post(402)] == [(402, {"detail": "3"}, "3"), (402, {"detail": "3"}, "2")]
    assert ([post(200)[0], post(200)[0], post(201)[0]], next(numbers)) == ([500, 500, 429], 5)


def test_a_raw_body_may_exceed_the_setting_of_django(site: Callable[..., Any], decorators: Any) -> None:
    keyed = decorators.idempotent(account=ann, max_body_bytes=100)
    views = {
        "read": keyed(lambda request: HttpResponse(request.resolver_match.url_name.encode() + request.read())),
        "body": keyed(lambda request: HttpResponse(request.body)),
    }
    send = site(views, DATA_UPLOAD_MAX_MEMORY_SIZE=10)
    first, retry, other = (send("POST", "/read", headers=KEYED, content="a" * 50 + last) for last in "aab")
    assert (first.text, retry.headers.get("idempotent-replayed"), other.status_code) == ("read" + "a" * 51, "true", 422)
    assert send("POST", "/read", headers={"idempotency-key": "long"}, content="a" * 101).status_code == 413
    assert send("POST", "/body", headers={"idempotency-key": "body"}, content="a" * 50).status_code == 400


def test_a_raw_body_may_exceed_the_setting_in_rest_framework(site: Callable[..., Any], decorators: Any) -> None:
    from rest_framework.decorators import api_view

    view = decorators.idempotent(account=ann, max_body_bytes=100)(lambda request: HttpResponse(request.stream.read()))
    send, headers = site({"": api_view(["POST"])(view)}, DATA_UPLOAD_MAX_MEMORY_SIZE=10), {"content-type": "application/pdf"}
    first, retry, other = (send("POST", "/", headers=KEYED | headers, content="a" * 50 + last) for last in "aab")
    assert (first.text, retry.headers.get("idempotent-replayed"), other.status_code) == ("a" * 51, "true", 422)
    assert send("POST", "/", headers={"idempotency-key": "long"} | headers, content="a" * 101).status_code == 413


def test_json_over_the_setting_is_refused_each_time_in_rest_framework(site: Callable[..., Any], decorators: Any) -> None:
    from rest_framework.decorators import api_view

    view = decorators.idempotent(account=ann)(lambda request: HttpResponse(request.data))
    send = site({"": api_view(["POST"])(view)}, DATA_UPLOAD_MAX_MEMORY_SIZE=10)
    assert [send("POST", "/", headers=KEYED, json="a" * 50).status_code for _ in range(2)] == [400, 400]


def test_an_upload_that_was_read_and_not_kept_is_refused(site):
    ran = []
    send = site({"": ran.append}, MIDDLEWARE=[f"{__name__}.read_stream", KEYS], ONCEWARD_IDEMPOTENCY={"account": ann})
    assert (send("POST", "/", headers=KEYED, files={"file": b"a"}).status_code, ran) == (500, [])
    send = site({"": lambda _: HttpResponse()}, MIDDLEWARE=[f"{__name__}.read_form", KEYS])
    empty = {"headers": KEYED | {"content-type": "multipart/form-data; boundary=b"}, "content": b"--b--\r\n"}
    assert send("POST", "/", **empty).status_code == 200


def test_the_content_of_a_raw_upload_counts_in_rest_framework(site, decorators):
    from rest_framework.parsers import FileUploadParser
    from rest_framework.views import APIView

    class Upload(APIView):
        parser_classes = (FileUploadParser,)
        post = decorators.idempotent(account=ann)(lambda *_: HttpResponse())

        def check_permissions(self, request):
            return request.data

    send, headers = site({"": Upload.as_view()}), KEYED | {"content-disposition": "attachment; filename=a", "content-type": "a/b"}
    assert [send("POST", "/", headers=headers, content=content).status_code for content in "aab"] == [200, 200, 422]
