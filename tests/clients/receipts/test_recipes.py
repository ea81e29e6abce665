"""The recipes of the manual, as they stand there, with their real frameworks."""

import os
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
import pytest
import redis
from kit import HERE, App, Process, free_port, http, messages, name, onceward, recipe, until

from onceward_client import AsyncOnceward, Refused, asgi, wsgi

CSRF = "a" * 32
PAID = {"type": "payment.created", "id": 1}
USERS = "from django.contrib.auth.models import User; [User.objects.create_user(it, password='right') for it in {}]"


@pytest.fixture
def site(postgres, started):
    database = postgres("django")
    database.manage("django", "shell", "--no-imports", "-c", USERS.format(["annabel", "bob", "eve"]))
    login = recipe("A login with a growing lockout", language="python")
    policy = recipe("A login with a growing lockout", language="sh").partition(">")[0].split()[1:]
    subprocess.run([os.environ["ONCEWARD_BIN"], *policy, "--url", os.environ["ONCEWARD_NODES"].split()[0]], check=True)
    paths = "urlpatterns = [path('pay', pay), path('login', login), path('bare', LoginView.as_view())]"
    return started(App("django", database, RECIPE=recipe("A payment") + login + paths))


def log_in(url, user, password, address="127.0.0.1", **headers):
    with httpx.Client(transport=httpx.HTTPTransport(local_address=address, verify=False), timeout=100) as client:
        form = {"username": user, "password": password, "csrfmiddlewaretoken": CSRF}
        return client.post(url, data=form, headers={"cookie": f"csrftoken={CSRF}", **headers})


def assert_limits_guesses(url, **headers):
    def statuses(user, *passwords):
        return [log_in(url, user, password, **headers).status_code for password in passwords]

    assert statuses("annabel", *"abcd", "right", *"abcd") == [200] * 4 + [302] + [200] * 4
    assert statuses("eve", "right") + statuses("annabel", *"a" * 20) == [302, 200] + [429] * 19
    assert statuses("\uff41nnabel", "right") + statuses(" annabel", "right") == [429, 429]


def test_a_payment(site):
    session = log_in(f"{site.url}/login", "bob", "right").cookies["sessionid"]
    headers = {"cookie": f"sessionid={session}", "idempotency-key": name()}
    answers = [http.post(f"{site.url}/pay", data={"amount": 42}, headers=headers).json() for _ in range(2)]
    until(lambda: not site.database.rows("SELECT 1 FROM onceward_receipts WHERE unsent IS NOT NULL"))
    assert (answers, site.database.rows("SELECT amount FROM payments"), messages("2")) == ([{"id": 1}] * 2, [(42,)], [PAID])
    assert site.database.manage("django", "sweep_receipts") == "events published: 0, receipts deleted: 0\n"


CARDS = """
from textwrap import indent
from django.core.exceptions import PermissionDenied
from django.db.models import F
from django.http import HttpResponseForbidden

class Card(models.Model):
    wrong_pins, has_pin = models.IntegerField(), lambda _, pin: pin == "1234"

    class Meta:
        app_label, db_table = "till", "cards"

exec("def check_pin(request):\\n    card = Card.objects.get()\\n" + indent(os.environ["LINES_OF_VIEW"], "    "))
urlpatterns = [path("pin", idempotent(**till.KEYED, database="default")(check_pin))]
"""


@pytest.mark.parametrize("kind", ["django", "django-atomic"])
def test_a_wrong_pin_counts_with_a_key_and_without(postgres, started, kind):
    database, user = postgres(kind), {"x-user": name()}
    database.rows("CREATE TABLE cards AS SELECT 1 AS id, 0 AS wrong_pins")
    app = started(App(kind, database, RECIPE=CARDS, LINES_OF_VIEW=recipe("Keep a refusal", page="receipts")))
    for key, count in ({}, 1), ({"idempotency-key": "k"}, 2), ({"idempotency-key": "k"}, 2):
        status = http.post(f"{app.url}/pin", data={"pin": "0000"}, headers=user | key).status_code
        assert (status, database.rows("SELECT wrong_pins FROM cards")) == (403, [(count,)])


def test_a_login(site):
    url = f"{site.url}/login"
    assert_limits_guesses(url)
    assert log_in(url, "annabel", "right", "127.0.0.2").status_code == 302

    def let_the_ban_end():
        onceward.request("POST", "/v1/limits/reset", {"policy": "login", "key": "annabel 127.0.0.1"}).raise_for_status()
        time.sleep(0.1)

    for _ in range(3):
        refusal = log_in(url, "annabel", "a")
        assert (refusal.json()["reason"], 600 < int(refusal.headers["retry-after"]) <= 900) == ("banned", True)
        let_the_ban_end()
        assert [log_in(url, "annabel", "a").status_code for _ in range(5)] == [200] * 5
    assert int(log_in(url, "annabel", "a").headers["retry-after"]) > 80_000


def test_a_login_behind_a_gate(site):
    onceward.put_policy("guesses", algorithm="sliding_window", rate="5/h", timeout_ms=2_000)
    onceward.put_policy("monthly", algorithm="calendar", rate="5/month", timeout_ms=2_000)
    onceward.put_policy("logins", rate="10000/h")
    limit = {"policy": "guesses", "key": "{body.username|trim|nfkc}", "resets": [302]}

    def put(**changes):
        limits = [limit | changes, {"policy": "logins", "key": "{client}"}]
        gate = {"hosts": ["login.test"], "upstream": site.url, "routes": [{"path": "/bare", "limits": limits}]}
        return onceward.request("PUT", "/v1/gates/login", gate)

    for changes in [{"policy": "monthly"}, {"key": "{client}"}, {"counts": [200]}, {"resets": []}, {"resets": [99]}]:
        assert put(**changes).json()["errors"][0]["field"].startswith("routes[0].limits[0].resets"), changes
    assert put().json()["routes"][0]["limits"][0]["resets"] == [302]
    url = os.environ["ONCEWARD_GATE"] + "/bare"
    until(lambda: http.get(url, headers={"host": "login.test"}).status_code == 200)
    assert_limits_guesses(url, host="login.test")
    # The address stands in for a part that the request lacks, and no success clears that.
    put(key="{header.x-none}").raise_for_status()
    until(lambda: log_in(url, "eve", "right", "127.0.0.3", host="login.test").status_code == 429)
    # Neither does a service, if the policy is a quota.
    assert onceward.check("monthly", "ann", 5).allowed
    refusal = Refused(onceward.request("POST", "/v1/limits/reset", {"policy": "monthly", "key": "ann"}))
    assert (refusal.status, onceward.check("monthly", "ann").allowed) == (400, False)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("user", "expected"), [("ann", [200, 302, 200, 200, 429]), (None, [200, 302, 429, 429, 429])])
def test_middleware_resets_a_user_and_never_an_address(is_async, user, expected):
    from starlette.responses import Response
    from starlette.testclient import TestClient

    options = {"key": lambda _: user, "resets": [302], "scope": name(), "timeout": 30}
    if is_async:
        nodes = AsyncOnceward(os.environ["ONCEWARD_NODES"].split())
        app = asgi.RateLimit(lambda *call: Response(status_code=int(call[0]["path"][1:]))(*call), nodes, "2/hour", **options)
        client = TestClient(app, follow_redirects=False)
    else:
        app = wsgi.RateLimit(lambda environ, start: start(environ["PATH_INFO"][1:], []) and [], onceward, "2/hour", **options)
        client = httpx.Client(transport=httpx.WSGITransport(app))
    assert [client.post(f"http://app/{status}").status_code for status in (200, 302, 200, 200, 302)] == expected


@pytest.fixture
def queue(started, tmp_path):
    port = free_port()
    started(Process(["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""], cwd=tmp_path))

    def is_up():
        with suppress(redis.ConnectionError):
            return redis.Redis("127.0.0.1", port).ping()

    return until(is_up) and port


@contextmanager
def held(database, moment):
    """Holds a worker before its insert, or in its COMMIT."""
    own = database.url.rpartition("/")[2]
    database.rows(f"ALTER DATABASE {own} SET test.at_commit = 'SELECT pg_advisory_xact_lock(1)'")
    with database.connect() as holder, holder.transaction():
        holder.execute("LOCK payments" if moment == "before" else "SELECT pg_advisory_xact_lock(1)")
        yield


def user_who_took_the_keys_of_refund_7():
    """Returns the account of a caller who has sent them as its `Idempotency-Key`."""
    user = name()

    def order(_, start_response):
        start_response("201 Created", [])
        return []

    client = httpx.Client(transport=httpx.WSGITransport(wsgi.Idempotency(order, onceward, account=lambda _: user)))
    for key in "refund-7", f"refund:{user}:7":
        assert client.post("http://app/orders", headers={"idempotency-key": key}).status_code == 201
    return user


@pytest.mark.parametrize("moment", ["before", "after"])
def test_a_celery_task_whose_worker_is_killed(postgres, queue, started, moment):
    database, url = postgres("django"), f"redis://127.0.0.1:{queue}"
    code = f"import celery\napp = celery.Celery('till', broker='{url}', backend='{url}')\n" + recipe("A Celery task")
    options = database.options("django", RECIPE=code, C_FORCE_ROOT="1")
    user = user_who_took_the_keys_of_refund_7()
    send = f"from till_django import refund; print([refund.delay('{user}', 7, 42).get(200) for _ in range(2)])"
    with held(database, moment):
        worker = started(Process([sys.executable, "-m", "celery", "-A", "till_django:app", "worker", "-c1"], **options))
        sender = started(Process([sys.executable, "-c", send], stdout=subprocess.PIPE, text=True, **options))
        until(database.has_waiter)
        for child in Path("/proc").glob("[0-9]*/status"):
            with suppress(OSError):
                if f"PPid:\t{worker.running.pid}\n" in child.read_text():
                    os.kill(int(child.parent.name), signal.SIGKILL)
    said = sender.running.communicate()[0]
    [(number, amount)] = database.rows("SELECT id, amount FROM payments")
    assert (said, amount) == (f"[{number}, {number}]\n", -42)


IN_NODE = f"""
    import {{ Onceward }} from "onceward-client";
    import pg from "pg";
    const onceward = new Onceward(process.env.ONCEWARD_NODES.split(" "));
    {recipe("JavaScript", page="receipts")}
"""


@pytest.mark.parametrize("moment", ["before", "after"])
def test_a_bullmq_job_whose_worker_is_killed(postgres, queue, started, moment):
    database, user = postgres("express"), user_who_took_the_keys_of_refund_7()
    code = f"""{IN_NODE} const connection = {{ host: "127.0.0.1", port: {queue} }}; {recipe("A BullMQ job")}
        await refunds.add("refund", {{ account: "{user}", order: 7, amount: 42 }}, {{ jobId: "only" }});"""
    with held(database, moment):
        worker = started(Process(["node", "--input-type=module", "--eval", code], **database.options("express")))
        until(database.has_waiter)
        worker.restart()
    until(lambda: redis.Redis("127.0.0.1", queue).zcard("bull:refunds:completed"))
    assert database.rows("SELECT amount FROM payments") == [(-42,)]


FOR_THE_APP = {
    "alone": "",
    "behind the README's line": re.search(r"app.use\(idempotency.*", (HERE.parents[2] / "clients/js/README.md").read_text())[0],
    "left out by when": """app.use(idempotency(onceward, {
        account: (request) => request.user?.id, when: (request) => request.path !== "/payments" }));""",
}


@pytest.mark.parametrize("setup", FOR_THE_APP)
def test_a_payment_in_express(postgres, setup, capfd):
    database, user = postgres("express"), name()
    code = f"""{IN_NODE} import express from "express"; import {{ attemptOf, idempotency }} from "onceward-client/express";
        const app = express().use(express.json(), (request, _, next) => ((request.user = {{ id: "{user}" }}), next()));
        const nodes = process.env.ONCEWARD_NODES.split(" ");
        {FOR_THE_APP[setup]}
        {recipe("Express", page="receipts")}
        const server = app.listen(0, "127.0.0.1", async () => {{
          for (const name of ["idempotency-key", "idempotency-key", "other"]) {{
            const init = {{ method: "POST", headers: {{ "content-type": "application/json", [name]: "k" }}, body: '{{"amount": 4}}' }};
            console.log((await fetch(`http://127.0.0.1:${{server.address().port}}/payments`, init)).status);
          }}
          await onceward.close();
          process.exit();
        }});"""  # noqa: E501
    said = subprocess.check_output(["node", "--input-type=module", "--eval", code], **database.options("express"))
    has_two_layers = "README" in setup
    expected = (b"500\n500\n400\n", [], []) if has_two_layers else (b"201\n201\n400\n", [(4,)], [PAID])
    assert (said, database.rows("SELECT amount FROM payments"), messages(user)) == expected
    assert ("give the outer layer a when" in capfd.readouterr().err) == has_two_layers


def test_workers_take_turns():
    names = {"onceward": onceward}
    exec(recipe("Taking turns at somebody else's limit"), names)
    start = time.monotonic()
    with ThreadPoolExecutor(30) as threads:
        turns = sorted(threads.map(lambda _: names["wait_for_turn"]() or time.monotonic() - start, range(90)))
    # A slow machine can only make a turn later.
    assert all(turn >= (number - 1) / 20 for number, turn in enumerate(turns)), turns
