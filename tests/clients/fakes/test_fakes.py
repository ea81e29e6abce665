"""The table of calls against a real node, and against the fakes of the three clients."""

import os
import subprocess
import time

import pytest
from table import TABLE

from onceward_client import Limit, Onceward
from onceward_client.testing import FakeCluster

COMPARED = {"code", "state", "response", "allowed", "limit", "remaining", "plan", "used", "reserved", "debt", "reason"}
COMPARED |= {"denied_by", "exempt", "credited", "assigned", "assignment", "on_unavailable"}


def essence(body):
    """All that doesn't depend on a clock."""
    if body.get("shadow"):
        return {"allowed": body["allowed"], "shadow": True}
    found = {name: body[name] for name in sorted(COMPARED & body.keys())}
    if "limit" in body and "retry_after_ms" in body:
        found["ever_passes"] = body["retry_after_ms"] is not None
        found["has_period"] = "period" in body
    return found | ({"results": list(map(essence, body["results"]))} if "results" in body else {})


def answers(client):
    tokens, found = {}, []
    for method, path, body, *marks in TABLE:
        sent = body | {"token": tokens[body["key"], body["token"]]} if body and "token" in body else body
        for _ in range(600):
            answer = client.request(method, path, sent)
            said = answer.json() if answer.content and method != "PUT" else {}
            if "waits" not in marks or said.get("code", said.get("state")) not in ("in_progress", "completed"):
                break
            time.sleep(0.05)
        if "token" in said:
            tokens[body["key"], body.get("attempt_id")] = said["token"]
        is_refused = "refused" in marks and (answer.status_code in (400, 404, 413, 422) or "onceward-warning" in answer.headers)
        found.append("refused" if is_refused else (answer.status_code, essence(said), "onceward-warning" in answer.headers))
    return found


@pytest.fixture(scope="module")
def of_node():
    with Onceward(os.environ["ONCEWARD_NODES"].split(), deadline=100) as client:
        return answers(client)


@pytest.fixture
def fake(request):
    if request.param == "python":
        yield Onceward("fake", transport=FakeCluster())
    elif request.param == "rust":
        yield Onceward(os.environ["RUST_FAKE"], deadline=100)
    else:
        options = {"cwd": os.environ["JAVASCRIPT_PROJECT"], "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(["node", "fake.mjs"], **options) as server:
            try:
                yield Onceward(server.stdout.readline(), deadline=100)
            finally:
                server.kill()


@pytest.mark.parametrize("fake", ["python", "javascript", "rust"], indirect=True)
def test_a_fake_answers_as_a_node_does(fake, of_node):
    rows = zip(TABLE, of_node, answers(fake), strict=True)
    wrong = [f"{str(call)[:200]}\n  node: {real}\n  fake: {faked}" for call, real, faked in rows if real != faked]
    assert len(wrong) == 0, "\n".join(wrong)


@pytest.mark.parametrize("fake", ["python", "javascript", "rust"], indirect=True)
def test_a_fake_tells_the_verdict_of_a_shadow_and_the_length_of_a_ban(fake):
    fake.put_policy("new", rate="1/year", shadow=True)
    fake.put_policy("old", rate="2/year", ban_ms=90_000)
    decisions = [fake.check_all([Limit("new", "ann"), Limit("old", "ann")]) for _ in range(3)]
    assert [(it.allowed, it.would_refuse, it.limit, it.headers["ratelimit-limit"]) for it in decisions] == [
        (True, False, 2, "2"),
        (True, True, 2, "2"),
        (False, True, 2, "2"),
    ]
    assert (decisions[2].reason, decisions[2].headers["retry-after"]) == ("banned", "90")
    fake.put_policy("new", rate="1/year")
    assert fake.check("new", "ann").reason == "rate"
