"""The WSGI middleware and the decorators in Flask."""

import gc
import io
import itertools
from concurrent.futures import ThreadPoolExecutor
from wsgiref.util import setup_testing_defaults
from wsgiref.validate import validator

import pytest
from flask import Flask, Request, abort, copy_current_request_context, g, request, send_file
from flask_cors import CORS, cross_origin
from mock_node import wait_until

from onceward_client import wsgi

KEYED = {"idempotency-key": "k"}
SHOP, OTHER = "https://shop.example.com", "https://other.example"


def ann(_):
    return "ann"


def current_user(_):
    return g.user


@pytest.fixture
def app():
    return Flask("app")


@pytest.fixture
def decorators(app):
    from onceward_client import flask

    app.before_request(lambda: setattr(g, "user", request.headers.get("authorization", "ann")))
    return flask


@pytest.mark.parametrize("cors", ["extension", "decorator", "after_request"])
def test_a_page_reads_refusals_and_replays_beside_cors(app, fake, cors):
    ran = []
    app.before_request(lambda: ran.append(request.method))

    def pay():
        return "paid"

    def allow(response):
        if request.origin == SHOP:
            response.headers.update({"Access-Control-Allow-Origin": SHOP, "Access-Control-Allow-Methods": "POST"})
        return response

    app.post("/")(cross_origin(origins=[SHOP])(pay) if cors == "decorator" else pay)
    if cors == "extension":
        CORS(app, origins=[SHOP])
    elif cors == "after_request":
        app.after_request(allow)
    # This function fails for a request that has not reached the application.
    app.after_request(lambda response: response if ran.count(request.method) else 1 / 0)
    app.wsgi_app = wsgi.RateLimit(wsgi.Idempotency(app.wsgi_app, fake, account=ann), fake, "4/hour")
    http = app.test_client()

    def post(origin, **options):
        answer = http.post("/", headers=KEYED | {"origin": origin}, **options)
        return answer.status_code, answer.headers.getlist("access-control-allow-origin")

    assert [post(SHOP), post(SHOP), post(OTHER), post(SHOP, data="other")] == [(200, [SHOP])] * 2 + [(200, []), (422, [SHOP])]
    preflight = http.options("/", headers={"origin": SHOP, "access-control-request-method": "POST"})
    assert (preflight.status_code, preflight.headers.getlist("access-control-allow-origin")) == (200, [SHOP])
    assert [post(SHOP), post(OTHER), ran] == [(429, [SHOP]), (429, []), ["POST"]]
    assert http.options("/", headers={"origin": OTHER, "access-control-request-method": "POST"}).status_code == 429
    assert "Retry-After" in http.post("/", headers={"origin": SHOP}).headers["access-control-expose-headers"]


def test_the_environ_and_the_responses_pass_the_validator_of_wsgi(app, fake):
    @app.post("/")
    def pay():
        attempt = request.environ["onceward"]
        assert (attempt, request.environ["onceward_cost"]) == (
            request.environ["onceward.attempt"],
            request.environ["onceward.cost"],
        )
        return attempt.key if attempt else "no key"

    keyed = validator(wsgi.Idempotency(validator(app.wsgi_app), fake, account=ann))
    limited, statuses = validator(wsgi.RateLimit(keyed, fake, "3/hour", slots="slots")), []
    for more in [{"HTTP_IDEMPOTENCY_KEY": "k"}] * 2 + [{}] * 2:
        environ = {"REQUEST_METHOD": "POST", "QUERY_STRING": ""} | more
        setup_testing_defaults(environ)
        body = limited(environ, lambda status, *_: statuses.append(status[:3]))
        statuses.append(b"".join(body)[:6])
        body.close()
    assert statuses[:7] == ["200", b"k", "200", b"k", "200", b"no key", "429"]


def test_a_decorator_limits_one_view_by_the_authenticated_user(app, fake, decorators):
    limited = decorators.limit(fake, "1/hour", key=current_user, refusal=lambda request, _: {"slow": request.path})
    app.get("/a", endpoint="a")(limited(lambda: "a"))
    app.get("/b", endpoint="b")(limited(lambda: abort(404)))
    app.get("/free")(lambda: "free")
    CORS(app)
    asked = [("/a", "ann"), ("/a", "bob"), ("/b", "ann"), ("/free", "ann"), ("/a", "ann")]
    answers = [app.test_client().get(path, headers={"authorization": name}) for path, name in asked]
    seen = [(answer.status_code, answer.headers.get("ratelimit-limit")) for answer in answers]
    assert seen == [(200, "1"), (200, "1"), (404, "1"), (200, None), (429, "1")]
    assert (answers[-1].json, answers[-1].headers["access-control-allow-origin"]) == ({"slow": "/a"}, "*")


def test_a_decorator_holds_a_slot_until_the_stream_is_closed_or_the_view_fails(app, cluster, fake, decorators):
    cluster.limit("slots", 1)
    app.get("/<int:parts>")(decorators.limit(fake, slots="slots")(lambda parts: iter(["é"] * (4 // parts))))
    http = app.test_client()
    with http.get("/1"):
        assert http.get("/1").status_code == 429
    assert [http.get(path).text[:4] for path in ("/2", "/0", "/2")] == ["éé", "<!do", "éé"]
    app.after_request_funcs[None] = [lambda _: app.response_class("replaced")]
    assert http.get("/1").text == "replaced"
    gc.collect()
    wait_until(lambda: fake.check("slots", "127.0.0.1", 0).remaining == 1)


@pytest.mark.parametrize("read_before", [None, "form", "data"])
def test_a_decorator_runs_one_view_once_for_each_key_of_the_authenticated_user(app, fake, decorators, read_before):
    numbers = itertools.count(1)
    app.before_request(lambda: (read_before and (request.form if read_before == "form" else request.get_data()), None)[1])

    @app.post("/<kind>")
    @decorators.idempotent(fake, account=current_user)
    def pay(kind):
        text = f"{next(numbers)} {request.files['file'].read().decode()}"
        if kind == "file":
            return send_file(io.BytesIO(text.encode()), "text/plain")
        return {"text": lambda: text, "unpaid": lambda: abort(403, text)}[kind]()

    def post(kind, name="ann", content=b"abc"):
        headers, data = {"idempotency-key": kind, "authorization": name}, {"file": (io.BytesIO(content), "a.txt")}
        answer = app.test_client().post(f"/{kind}", headers=headers, data=data)
        return answer.status_code, answer.text

    assert [post("text"), post("text"), post("text", "bob")] == [(200, "1 abc"), (200, "1 abc"), (200, "2 abc")]
    assert [post("file"), post("file"), post("text", content=b"abd")[0]] == [(200, "3 abc"), (200, "3 abc"), 422]
    assert post("unpaid") == post("unpaid") and post("unpaid")[0] == 403
    assert [post("crash")[0], post("crash")[0], next(numbers)] == [500, 500, 6]


@pytest.mark.parametrize("layer", ["decorator", "middleware"])
@pytest.mark.parametrize("commit", ["after_request", "replaces", "teardown_request", "teardown_appcontext"])
def test_nothing_is_stored_before_the_clean_up(app, cluster, fake, decorators, layer, commit):
    failing = {"bad"}

    def pay():
        request.environ["onceward.attempt"].publish("paid", {"key": g.setdefault("key", request.headers["idempotency-key"])})
        return "paid", 201

    def clean_up(response):
        if g.get("key") in failing:
            failing.clear()
            if commit == "replaces":
                return app.response_class(status=503)
            raise RuntimeError("the commit fails")
        return response

    def status(key):
        try:
            return app.test_client().post("/", headers={"idempotency-key": key}).status_code
        except RuntimeError:
            return 500

    getattr(app, commit, app.after_request)(clean_up)
    app.post("/")(decorators.idempotent(fake, account=ann)(pay) if layer == "decorator" else pay)
    if layer == "middleware":
        app.wsgi_app = wsgi.Idempotency(app.wsgi_app, fake, account=ann)
    assert [status(key) // 100 for key in ("bad", "bad", "good", "good")] == [5, 5, 2, 2]
    assert cluster.messages == {"ann": [("paid", {"key": "good"})]}


@pytest.mark.parametrize("values", [[b"caf\xe9"], ["café €".encode()], [b"\xff", "é".encode()]])
def test_a_replay_has_the_same_header_bytes(app, onceward, account, values):
    app.post("/")(lambda: ("paid", [("x-name", value.decode("latin-1")) for value in values]))
    app.wsgi_app = wsgi.Idempotency(app.wsgi_app, onceward, account=lambda _: account)
    for _ in range(2):
        headers = app.test_client().post("/", headers=KEYED).headers
        assert [value.encode("latin-1") for value in headers.getlist("x-name")] == values and "onceward" not in str(headers)


def test_publish_raises_in_the_handler_and_the_other_events_are_stored(app, cluster, fake, decorators):
    @app.post("/")
    @decorators.idempotent(fake, account=ann)
    def pay():
        request.environ["onceward.attempt"].publish("paid", payload := {"n": 1})
        with pytest.raises(TypeError, match="JSON object"):
            request.environ["onceward.attempt"].publish("paid", [payload.pop("n")])
        with pytest.raises(ValueError, match="option `database`"):
            request.environ["onceward.attempt"].publish("paid", {}, account="bob")
        with pytest.raises(TypeError, match="recipient"):
            request.environ["onceward.attempt"].publish("paid", {}, account=None)
        return "paid"

    assert (app.test_client().post("/", headers=KEYED).text, cluster.messages) == ("paid", {"ann": [("paid", {"n": 1})]})


def test_a_chunked_body_that_was_read_and_not_kept_is_refused(app, fake, decorators):
    app.before_request(lambda: setattr(g, "order", request.get_json(cache=False)))
    app.post("/")(decorators.idempotent(fake, account=ann)(lambda: g.order))
    chunked = {"headers": KEYED | {"transfer-encoding": "chunked"}, "environ_overrides": {"wsgi.input_terminated": True}}
    assert app.test_client().post("/", json={"amount": 5}, **chunked).status_code == 500
    assert fake.once("ann", "k", lambda: "free") == "free"


def test_an_empty_chunked_body_that_was_read_and_kept_is_not_refused(app, fake, decorators):
    app.before_request(lambda: request.get_data() or None)
    app.post("/")(decorators.idempotent(fake, account=ann)(lambda: request.get_data() + request.stream.read()))
    chunked = {"headers": KEYED | {"transfer-encoding": "chunked"}, "environ_overrides": {"wsgi.input_terminated": True}}
    answer = app.test_client().post("/", **chunked)
    assert (answer.status_code, answer.text) == (200, "")


def test_fingerprint_can_read_the_body_from_the_environ(app, fake):
    def form(head, _):
        return Request(head.raw, populate_request=False).form

    app.post("/")(lambda: request.form["amount"])
    app.wsgi_app = wsgi.Idempotency(app.wsgi_app, fake, account=ann, fingerprint=form)
    chunked = {"headers": KEYED | {"transfer-encoding": "chunked"}, "environ_overrides": {"wsgi.input_terminated": True}}
    answers = [app.test_client().post("/", data={"amount": amount}, **chunked) for amount in (5, 5, 500)]
    assert [answers[0].text, answers[1].text, answers[2].status_code] == ["5", "5", 422]


@pytest.mark.parametrize(("status", "events"), [(201, {}), (402, {"ann": [("done", {})]})])
def test_a_success_that_the_clean_up_replaces_publishes_nothing(app, cluster, fake, status, events):
    app.post("/")(lambda: request.environ["onceward.attempt"].publish("done", {}) or ("", status))
    app.after_request(lambda response: app.response_class(status=409) if response.status_code == 201 else response)
    app.wsgi_app = wsgi.Idempotency(app.wsgi_app, fake, account=ann)
    assert (app.test_client().post("/", headers=KEYED).status_code // 100, cluster.messages) == (4, events)


def test_a_view_that_is_wrapped_after_its_route_never_runs(app, fake, decorators):
    @app.post("/")
    def pay():
        return "paid"

    pay = decorators.idempotent(fake, account=ann)(pay)
    assert app.test_client().post("/", headers=KEYED).status_code == 500


@pytest.mark.parametrize("rewritten", [{"REQUEST_METHOD": "PUT"}, {"PATH_INFO": "/b"}])
@pytest.mark.parametrize("options", [{"account": current_user}, {"account": ann, "ttl": 9}, {"account": ann}])
def test_layers_must_agree_although_middleware_between_them_rewrites_the_request(app, fake, decorators, rewritten, options):
    runs, inner = [], app.wsgi_app
    view = decorators.idempotent(fake, **options)(lambda **_: runs.append(1) or g.user)
    app.route("/<name>", methods=["POST", "PUT"])(view)
    app.wsgi_app = wsgi.Idempotency(lambda environ, start: inner(environ | rewritten, start), fake, account=ann)
    statuses = [app.test_client().post("/a", headers=KEYED | {"authorization": user}).status_code for user in ("bob", "cy")]
    assert (statuses, runs) == (([200, 200], [1]) if options == {"account": ann} else ([500, 500], []))


@pytest.mark.parametrize("other", [{"REQUEST_METHOD": "PUT"}, {"PATH_INFO": "/b"}, {"HTTP_IDEMPOTENCY_KEY": "b"}, {}])
def test_a_sub_request_never_frees_the_key_of_its_handler(app, fake, other):
    inner, runs = wsgi.Idempotency(lambda _, start: start("200 OK", []) and [], fake, account=lambda _: "bob"), []

    @app.post("/")
    def pay():
        try:
            inner(request.environ | other, lambda status, _: runs.append(status))
        except RuntimeError:
            runs.append("refused")
        return "paid"

    app.wsgi_app = wsgi.Idempotency(app.wsgi_app, fake, account=ann)
    assert [app.test_client().post("/", headers=KEYED).text for _ in range(2)] == ["paid"] * 2
    assert runs == ["200 OK" if "HTTP_IDEMPOTENCY_KEY" in other else "refused"]


def test_a_view_below_an_async_decorator_waits_for_the_clean_up_too(app, fake, decorators):
    view = decorators.idempotent(fake, account=ann)(lambda: ("paid", 201))

    @app.post("/")
    async def in_another_thread():
        return view()

    failures = [app.response_class(status=503)]
    app.after_request(lambda response: failures.pop() if failures else response)
    assert [app.test_client().post("/", headers=KEYED).status_code // 100 for _ in range(2)] == [5, 5]


def test_a_view_in_a_copy_of_its_context_is_refused_before_it_runs(app, fake, decorators):
    ran = []
    view = decorators.idempotent(fake, account=ann)(lambda: ran.append(1) or "paid")

    @app.post("/")
    def in_another_thread():
        with ThreadPoolExecutor() as threads:
            return threads.submit(copy_current_request_context(view)).result()

    app.testing = True
    with pytest.raises(RuntimeError, match="put idempotent above"):
        app.test_client().post("/", headers=KEYED)
    assert ran == [] and app.test_client().post("/").text == "paid"


def test_a_test_can_call_a_view_itself(app, fake, decorators):
    view = decorators.idempotent(fake, account=ann)(lambda: "paid")
    app.post("/")(view)
    for call, replayed in (app.full_dispatch_request, None), (view, "true"):
        with app.test_request_context(method="POST", headers=KEYED):
            assert call().headers.get("idempotent-replayed") == replayed
