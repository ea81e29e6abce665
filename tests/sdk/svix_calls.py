"""Shows that each call and parameter of the official `svix` package has its effect, or is refused by name.

svix_calls.py URL [URL ...]: the URLs of the nodes of an empty cluster that tries each delivery twice.
"""

import json
import sys
import threading
import time
import uuid
from collections import Counter
from datetime import datetime, timedelta, timezone
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import quote

import httpx
from svix_walk import Walk, error_of

WAIT_MAX_S = 60
SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
OTHER_SECRET = "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD"
LONG_AGO = datetime.now(timezone.utc) - timedelta(days=1)

svix = Walk(sys.argv[1:])
deliveries = []


class Receiver(BaseHTTPRequestHandler):
    """Answers with the statuses in the payload's `answers`, one for each attempt. The last one stays."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        payload = json.loads(self.rfile.read(int(self.headers["content-length"])))
        answers, earlier = payload.get("answers", [200]), arrivals(self.path)[self.headers["webhook-id"]]
        deliveries.append((self.path, self.headers, payload))
        self.send_response(answers[min(earlier, len(answers) - 1)])
        self.send_header("content-length", "2")
        self.end_headers()
        self.wfile.write(b"ok")

    def log_message(self, *arguments):
        pass


server = ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
threading.Thread(target=server.serve_forever, daemon=True).start()


def url(path):
    return f"http://127.0.0.1:{server.server_address[1]}{path}"


def arrivals(path):
    return Counter(headers["webhook-id"] for at, headers, _ in list(deliveries) if at == path)


def until(what, holds):
    deadline = time.monotonic() + WAIT_MAX_S
    while not holds():
        assert time.monotonic() < deadline, what
        time.sleep(0.01)


def delivered(path, message):
    """Waits for a message, and returns the headers and the payload of its last delivery."""
    until(f"{message.id} arrives at {path}", lambda: arrivals(path)[message.id])
    return next(found[1:] for found in reversed(deliveries) if found[0] == path and found[1]["webhook-id"] == message.id)


def settle(app, endpoint):
    until("nothing is pending", lambda: svix("endpoint.get_stats", app, endpoint).sending == 0)


def once(call, /, *path, **given):
    """Makes a call twice with one idempotency key."""
    key = str(uuid.uuid4())
    first, second = (svix(call, *path, **given, idempotency_key=key) for _ in range(2))
    assert first == second, (call, first, second)
    return first


def shows(answer, fields):
    assert {name: getattr(answer, name) for name in fields} == fields, (answer, fields)
    return answer


def gone(call, *path):
    assert error_of(lambda: svix(call, *path)).status_code == 404, call


def items(page):
    """A polled message is signed anew for each answer, with the present time."""
    return [item.model_copy(update={"headers": None}) if hasattr(item, "headers") else item for item in page.data]


def pages(call, /, *path, ordered=False):
    whole, seen, iterator = items(svix(call, *path)), [], None
    assert len(whole) > 1, call
    while len(seen) < len(whole):
        page = svix(call, *path, limit=1, iterator=iterator)
        assert len(page.data) <= 1 and (page.data or not page.done), (call, page)
        seen, iterator = seen + items(page), page.iterator
    assert seen == whole, (call, seen, whole)
    if ordered:
        assert svix(call, *path, order="ascending").data == svix(call, *path, order="descending").data[::-1], call


def filters(call, paths, **cases):
    """Each case is a value and the predicate that it stands for. Over all paths, it must keep and drop something."""
    for name, (value, predicate) in cases.items():
        verdicts = set()
        for path in paths:
            whole = items(svix(call, *path))
            found = items(svix(call, *path, **{name: value}))
            assert found == [item for item in whole if predicate(item)], (call, name, found, whole)
            verdicts.update(bool(predicate(item)) for item in whole)
        assert verdicts == {True, False}, (call, name)


def applications():
    fields = {"name": "One", "uid": "one", "throttle_rate": 5, "metadata": {"a": "b"}}
    shows(once("application.create", **fields), fields)
    fields = {"name": "Two", "uid": "two", "throttle_rate": 6, "metadata": {"c": "d"}}
    shows(once("application.get_or_create", **fields), fields)
    shows(svix("application.get_or_create", name="Other", uid="two"), fields)
    for call, rate in [("application.upsert", 7), ("application.patch", 8)]:
        fields = {"name": call, "uid": "two", "throttle_rate": rate, "metadata": {"by": call}}
        assert shows(svix(call, "two", **fields), fields) == svix("application.get", "two")
        svix.refuses(call, "uid", "two", name="Two", uid="renamed")
    svix("endpoint.create", "two", url=url("/"), disabled=True)
    svix("application.create", name="Three", uid="three")
    # The endpoint is disabled, so nothing is sent to it.
    svix("endpoint.create", "three", url="https://play.svix.com/in/x/", disabled=True)
    svix("application.create", name="Four", uid="four")
    for disabled in [True, False]:
        svix("endpoint.create", "four", url=url("/"), disabled=disabled)
    pages("application.list", ordered=True)
    filters(
        "application.list",
        [()],
        exclude_apps_with_no_endpoints=(True, lambda app: app.uid != "one"),
        exclude_apps_with_disabled_endpoints=(True, lambda app: app.uid in ("one", "four")),
        exclude_apps_with_svix_play_endpoints=(True, lambda app: app.uid != "three"),
    )
    svix("application.delete", "three")
    gone("application.get", "three")


def accounts():
    """The package puts a uid into the path as it is."""
    for number, uid in enumerate(["auth0|123", "ann@example.com", "Zoë K", "a/b?c#d%e"]):
        in_path = quote(uid, safe="") if "/" in uid else uid
        assert svix("application.create", name="x", uid=uid) == svix("application.get", in_path)
        svix("endpoint.create", in_path, url=url(f"/account/{number}"))
        delivered(f"/account/{number}", svix("message.create", in_path, event_type="a", payload={}))


def event_types():
    def fields(text, flag):
        named = {"description": text, "schemas": {"1": {"title": text}}, "group_name": text, "feature_flags": [text]}
        return {**named, "archived": flag, "deprecated": flag}

    def names(**options):
        return [found.name for found in svix("event_type.list", **options).data]

    shows(once("event_type.create", name="old", **fields("made", True)), fields("made", True))
    for call, flag in [("event_type.upsert", False), ("event_type.patch", True)]:
        assert shows(svix(call, "old", **fields(call, flag)), fields(call, flag)) == svix("event_type.get", "old")
        svix.refuses(call, "feature_flags", "old", description="", feature_flags=["a", "b"])
    svix.refuses("event_type.create", "feature_flags", name="x", description="", feature_flags=["a", "b"])
    for name, value in [("feature_flags_query", "a"), ("description_translations", {"de": "alt"})]:
        svix.refuses("event_type.create", name, name="x", description="", **{name: value})
        for call in ["event_type.upsert", "event_type.patch"]:
            svix.refuses(call, name, "old", description="", **{name: value})
    svix("event_type.create", name="a", description="", schemas={"1": {"examples": [{"n": 0}, {"n": 1}]}})
    svix("event_type.create", name="b", description="")
    pages("event_type.list", ordered=True)
    assert (names(), names(include_archived=True)) == (["a", "b"], ["a", "b", "old"])
    by_status = [names(archive_status=status, include_archived=True) for status in ["active", "archived", "all"]]
    assert by_status == [["a", "b"], ["old"], ["a", "b", "old"]], by_status
    assert [bool(svix("event_type.list", with_content=flag).data[0].schemas) for flag in [False, True]] == [False, True]
    svix("event_type.delete", "old", expunge=True)
    gone("event_type.get", "old")

    def document(*types):
        post = {"requestBody": {"content": {"application/json": {"schema": {"type": "object"}}}}}
        hooks = {name: {"post": {**post, "operationId": name}} for name in types}
        return {"openapi": "3.1.0", "info": {"title": "x", "version": "1"}, "webhooks": hooks}

    planned = svix("event_type.import_openapi", spec=document("c"), dry_run=True).data.to_modify
    assert [found.name for found in planned] == ["c"]
    assert names() == ["a", "b"]
    once("event_type.import_openapi", spec=document("c"))
    assert names() == ["a", "b", "c"]
    svix("event_type.import_openapi", spec_raw=json.dumps(document("b", "d")), replace_all=True)
    assert names() == ["b", "d"]
    svix("event_type.patch", "a", archived=False)


def endpoints(resource, *owner):
    """The endpoints of an application, or the operational ones."""

    def fields(uid, rate, disabled):
        types = [uid, f"{uid}.*"] if owner else [{"made": "endpoint.blocked", "put": "limit.*"}[uid]]
        named = {"url": url(f"/{uid}"), "description": uid, "uid": uid, "event_types": types, "metadata": {"of": uid}}
        return {**named, "throttle_rate": rate, "disabled": disabled, **({"channels": [uid]} if owner else {})}

    given = fields("made", 5, True)
    made = shows(once(f"{resource}.create", *owner, **given, secret=SECRET, headers={"x-a": "1"}), given)
    path = (*owner, made.id)
    assert svix(f"{resource}.get_secret", *path).key == SECRET
    assert svix(f"{resource}.get_headers", *path).headers == {"x-a": "1"}
    svix(f"{resource}.set_headers", *path, headers={"x-b": "2", "x-c": "3"})
    assert svix(f"{resource}.get_headers", *path).headers == {"x-b": "2", "x-c": "3"}
    if owner:
        for call, place in [("endpoint.create", owner), ("endpoint.upsert", path), ("endpoint.patch", path)]:
            svix.refuses(call, "channels_query", *place, url=url("/"), channels_query="a")
    given = fields("put", 6, False)
    assert shows(svix(f"{resource}.upsert", *path, **given), given) == svix(f"{resource}.get", *path)
    if owner:
        given = fields("patched", 7, True)
        shows(svix("endpoint.patch", *path, **given), given)
        svix("endpoint.patch_headers", *path, headers={"x-d": "4"}, delete_headers=["x-b"])
        assert svix("endpoint.get_headers", *path).headers == {"x-c": "3", "x-d": "4"}

    rotated = svix(f"{resource}.create", *owner, url=url(f"/{resource}"))
    once(f"{resource}.rotate_secret", *owner, rotated.id, grace_period_seconds=0)
    svix(f"{resource}.rotate_secret", *owner, rotated.id, key=OTHER_SECRET, grace_period_seconds=3600)
    assert svix(f"{resource}.get_secret", *owner, rotated.id).key == OTHER_SECRET
    if owner:
        svix("message.create", *owner, event_type="a", payload={})
    else:
        svix("endpoint.create", "two", url=url("/"), disabled=True)
    until("a delivery is signed", lambda: arrivals(f"/{resource}"))
    headers = next(headers for at, headers, _ in deliveries if at == f"/{resource}")
    assert len(headers["webhook-signature"].split()) == 2, "the first secret had no grace period"
    pages(f"{resource}.list", *owner, ordered=True)
    for endpoint in [made, rotated]:
        svix(f"{resource}.delete", *owner, endpoint.id)
        gone(f"{resource}.get", *owner, endpoint.id)


def messages():
    application = {"name": "Made", "uid": "made", "throttle_rate": 900, "metadata": {"a": "b"}}
    fields = {"event_type": "a", "event_id": "e", "payload": {"n": 1}, "channels": ["x"], "tags": ["t"]}
    made = shows(once("message.create", "made", **fields, application=application, with_content=True), fields)
    shows(svix("application.get", "made"), application)
    assert svix("message.get", "made", "e", with_content=True) == made
    assert svix("message.get", "made", "e", with_content=False).payload == {}
    # The shortest retention is an hour, so only its bounds show here.
    for name, longest in [("payload_retention_period", 90), ("payload_retention_hours", 2160)]:
        svix("message.create", "made", event_type="a", payload={}, **{name: longest})
        svix.refuses("message.create", name, "made", event_type="a", payload={}, **{name: longest + 1})
        svix.refuses_in_batch("made", name, longest + 1)
    for name, value in [("deliver_at", datetime.now(timezone.utc)), ("transformations_params", {"headers": {"a": "b"}})]:
        svix.refuses("message.create", name, "made", event_type="a", payload={}, **{name: value})
        svix.refuses_in_batch("made", name, value)
    for _ in range(2):
        batch = [fields | {"event_id": "b"}, {"event_type": "batched", "payload": {}}]
        svix("message.create_batch", "made", messages=batch, idempotency_key="batch")
    shows(svix("message.get", "made", "b", with_content=True), batch[0])
    assert len(svix("message.list", "made", event_types=["batched"]).data) == 1
    svix("message.expunge_content", "made", made.id)
    assert svix("message.get", "made", "e", with_content=True).payload == {"expired": True}

    endpoint = svix("endpoint.create", "made", url=url("/examples")).id
    for given, payload in [({}, {"n": 0}), ({"example_index": 1}, {"n": 1}), ({"payload": {"n": 2}}, {"n": 2})]:
        assert delivered("/examples", once("endpoint.send_example", "made", endpoint, event_type="a", **given))[1] == payload
    error = error_of(lambda: svix("endpoint.send_example", "made", endpoint, event_type="a", example_index=2))
    assert error.detail[0].loc == ["body", "exampleIndex"], error


def history():
    """Makes the application `shop`, whose endpoint `all` has messages of all kinds. Returns them, oldest first."""
    svix("application.create", name="Shop", uid="shop")
    svix("endpoint.create", "shop", url=url("/all"), uid="all")
    svix("endpoint.create", "shop", url=url("/some"), uid="some", event_types=["a"])
    sent = []
    for event_type, channel, tag, answers in [
        ("a", "x", "t", [200]),
        ("b", "y", "t", [500]),
        ("b", "x", "u", [404]),
        ("a", "y", "u", [500, 200]),
    ]:
        fields = {"event_type": event_type, "channels": [channel], "tags": [tag], "payload": {"answers": answers}}
        sent.append(svix("message.create", "shop", **fields))
        settle("shop", "all")
        settle("shop", "some")
        # Times have milliseconds, and the next message must be later than all attempts of this one.
        time.sleep(0.002)
    return sent


def lists(sent):
    by_id, middle = {message.id: message for message in sent}, sent[2].timestamp

    def message_filters(message_id):
        return {
            "event_types": (["a", "c"], lambda item: by_id[message_id(item)].event_type == "a"),
            "channel": ("x", lambda item: by_id[message_id(item)].channels == ["x"]),
            "tag": ("t", lambda item: by_id[message_id(item)].tags == ["t"]),
            "before": (middle, lambda item: item.timestamp < middle),
            "after": (middle, lambda item: item.timestamp >= middle),
        }

    failed = (2, lambda item: item.status == 2)
    of_messages = message_filters(lambda message: message.id)
    of_attempts = message_filters(lambda attempt: attempt.msg_id)
    of_attempts.update(status=failed, status_code_class=(500, lambda attempt: attempt.response_status_code == 500))
    some = svix("endpoint.get", "shop", "some").id
    to_some = ("some", lambda attempt: attempt.endpoint_id == some)
    for call, paths, cases, content in [
        ("message.list", [("shop",)], of_messages, "payload"),
        ("message_attempt.list_attempted_messages", [("shop", "all")], {**of_messages, "status": failed}, "payload"),
        ("message_attempt.list_by_endpoint", [("shop", "all")], of_attempts, "response"),
        ("message_attempt.list_by_msg", [("shop", id) for id in by_id], {**of_attempts, "endpoint_id": to_some}, "response"),
    ]:
        pages(call, *paths[0])
        filters(call, paths, **cases)
        without, shown = (getattr(svix(call, *paths[0], with_content=flag).data[0], content) for flag in [False, True])
        assert without in ({}, "{}") and shown in ({"answers": [500, 200]}, "ok"), (call, without, shown)
        if call != "message.list":
            assert svix(call, *paths[0], expanded_statuses=False) == svix(call, *paths[0], expanded_statuses=True)
    svix.refuses("message_attempt.list_attempted_messages", "status", "shop", "all", status=4)
    pages("message_attempt.list_attempted_destinations", "shop", sent[0].id)
    attempts = svix("message_attempt.list_by_endpoint", "shop", "all", with_msg=True).data
    assert [attempt.msg for attempt in attempts] == [by_id[attempt.msg_id] for attempt in attempts], attempts
    shows(svix("endpoint.get_stats", "shop", "all", since=sent[1].timestamp), {"success": 1, "fail": 2})
    shows(svix("endpoint.get_stats", "shop", "all", until=middle), {"success": 1, "fail": 1})
    path = ("shop", attempts[0].msg_id, attempts[0].id)
    svix("message_attempt.expunge_content", *path)
    assert svix("message_attempt.get", *path, expanded_statuses=False).response == "EXPUNGED"


def redeliveries(sent):
    def resent(call, endpoint, **given):
        """The numbers of the messages that a job sends."""
        before = arrivals(f"/{endpoint}")
        job = once(call, "shop", endpoint, **{"since": LONG_AGO, **given})
        until("the job ends", lambda: svix("background_task.get", job.id).status == "finished")
        settle("shop", endpoint)
        assert job.task == {"endpoint.replay_missing": "endpoint.replay"}.get(call, call.replace("_", "-")), job
        more = arrivals(f"/{endpoint}") - before
        return [number for number, message in enumerate(sent) if message.id in more]

    middle = sent[2].timestamp
    for given, numbers in [
        ({"since": middle}, [2, 3]),
        ({"until": middle}, [0, 1]),
        ({"event_types": ["a"]}, [0, 3]),
        ({"channel": "x"}, [0, 2]),
        ({"tag": "t"}, [0, 1]),
        ({"status": 0}, [0, 3]),
        ({"status": 2}, [1, 2]),
        ({"status_code_class": 500}, [1]),
        ({"status_code_class": 200}, [0, 3]),
        ({"status_code_class": 0}, []),
        ({"status_code_class": 400, "status": 0}, []),
    ]:
        assert resent("endpoint.bulk_replay", "all", **given) == numbers, given
    for status in [1, 3, 4]:
        svix.refuses("endpoint.bulk_replay", "status", "shop", "all", since=LONG_AGO, status=status)
    assert (resent("endpoint.recover", "all", since=middle), resent("endpoint.recover", "all", until=middle)) == ([2], [1])
    svix("endpoint.create", "shop", url=url("/late"), uid="late")
    assert resent("endpoint.replay_missing", "late", since=middle, until=sent[3].timestamp) == [2]
    once("message_attempt.resend", "shop", sent[0].id, "late")
    settle("shop", "late")
    assert len(svix("message_attempt.list_by_msg", "shop", sent[0].id, endpoint_id="late").data) == 1

    pages("background_task.list", ordered=True)
    filters("background_task.list", [()], task=("endpoint.recover", lambda job: job.task == "endpoint.recover"))
    assert svix("background_task.list", status="finished").data == svix("background_task.list").data
    assert svix("background_task.list", status="running").data == []


def polling():
    svix("application.create", name="Polled", uid="polled")
    # The package can't create such an endpoint.
    httpx.post(f"{svix.urls[0]}/api/v1/app/polled/endpoint", json={"uid": "inbox", "polling": True}).raise_for_status()
    sent = []
    for event_type, channel in [("a", "x"), ("b", "y")]:
        sent.append(svix("message.create", "polled", event_type=event_type, channels=[channel], payload={}))
        time.sleep(0.002)
    inbox, consumer = ("polled", "inbox"), ("polled", "inbox", "billing")
    pages("message.poller.poll", *inbox)
    filters(
        "message.poller.poll",
        [inbox],
        event_type=("a", lambda message: message.id == sent[0].id),
        channel=("y", lambda message: message.id == sent[1].id),
        after=(sent[1].timestamp, lambda message: message.id == sent[1].id),
    )
    first = svix("message.poller.consumer_poll", *consumer, limit=1)
    rest = svix("message.poller.consumer_poll", *consumer, iterator=first.iterator)
    assert [[message.id for message in page.data] for page in [first, rest]] == [[sent[0].id], [sent[1].id]]
    for waiting in [2, 1]:
        # The second call is a retry, so it must not move the consumer back again.
        svix("message.poller.consumer_seek", *consumer, after=LONG_AGO, idempotency_key="seek")
        assert len(svix("message.poller.consumer_poll", *consumer).data) == waiting
        svix("message.poller.consumer_poll", *consumer, iterator=first.iterator)


def portal():
    call, application = "authentication.app_portal_access", {"name": "P", "uid": "p", "throttle_rate": 9, "metadata": {"a": "b"}}
    svix("event_type.create", name="beta", description="", feature_flags=["beta"])
    plain = svix(call, "p", application=application, read_only=False, expiry=3600, idempotency_key="link").token
    flagged = svix(call, "p", feature_flags=["beta"], session_id="s").token
    shows(svix("application.get", "p", token=plain), application)
    seen = [{found.name for found in svix("event_type.list", token=token).data} for token in [plain, flagged]]
    assert seen[1] - seen[0] == {"beta"}, seen
    for name, value in [("read_only", True), ("capabilities", ["ViewBase"]), ("expiry", 60)]:
        svix.refuses(call, name, "p", **{name: value})
    svix("authentication.logout", token=plain, idempotency_key="out")
    assert error_of(lambda: svix("application.get", "p", token=plain)).status_code == 401


svix("health.get")
applications()
accounts()
event_types()
endpoints("endpoint", "one")
endpoints("operational_webhook.endpoint")
messages()
published = history()
lists(published)
redeliveries(published)
polling()
portal()
svix.finish()
