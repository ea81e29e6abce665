"""The API takes JSON as other languages write it. The node's own document says which fields there are."""

import re
import uuid

import pytest


@pytest.fixture(scope="module")
def document(node):
    return node.get("/openapi.json").json()


def examples(document):
    """The id, method, path, schema and body of each, with what creates something first."""
    found = []
    for path, item in document["paths"].items():
        for method, operation in item.items():
            content = operation.get("requestBody", {}).get("content", {}).get("application/json", {})
            if "example" in content:
                names = {one["name"]: one["example"] for one in operation.get("parameters", ()) if one["in"] == "path"}
                schema = document["components"]["schemas"][content["schema"]["$ref"].split("/")[-1]]
                found.append((operation["operationId"], method, path.format(**names), schema, content["example"]))
    return sorted(found, key=lambda one: one[0] != "put_policy")


def test_each_example_works_also_with_null_or_an_empty_list_for_what_it_leaves_out(node, document):
    found = examples(document)
    (begin,) = [body for name, *_, body in found if name == "begin"]
    assert len(found) >= 20
    for name, method, path, schema, body in found:
        fields = schema["properties"] if path.startswith("/v1") else {}
        objects = {field: [] for field, kind in fields.items() if "object" in kind.get("type", ()) and "diff" not in name}
        for more in [{}, dict.fromkeys(fields), objects] if fields else [{}]:
            if "idempotency" in path:
                node.delete("/v1/idempotency/{account}/{key}".format(**begin))
            token = {"token": node.post("/v1/idempotency/begin", json=begin).json()["token"]} if "token" in body else {}
            answer = node.request(method, path, json=more | body | token)
            assert answer.is_success, (name, more, answer.text)


def test_only_an_empty_object_prunes(node):
    node.put("/v1/policies/kept", json={"rate": "1/s"}).raise_for_status()
    bodies = [{"policies": one, "gates": {}, "prune": True} for one in ({}, None, [])]
    answers = [node.post("/v1/configuration/diff", json=body) for body in bodies]
    assert [(one.status_code, "kept" in one.text) for one in answers] == [(200, True), (200, False), (400, False)]


def test_php_completes_a_key_that_is_a_number(node):
    names = {"account": 7, "key": -(2**62)}
    node.post("/api/v1/app", json={"name": "7", "uid": "7", "metadata": []}).raise_for_status()
    token = node.post("/v1/idempotency/begin", json=names | {"fingerprint": "-"}).json()["token"]
    payload = {"event_id": None, "list": []}
    outcome = {"response": {"status": 204, "headers": [], "body": None, "body_encoding": None}}
    outcome["messages"] = [{"event_type": "paid", "event_id": "1", "payload": payload}]
    node.post("/v1/idempotency/complete", json=names | outcome | {"token": token}).raise_for_status()
    assert node.get(f"/v1/idempotency/7/{names['key']}").json()["state"] == "completed"
    assert node.get("/api/v1/app/7/msg/1").json()["payload"] == payload


def in_snake_case(body):
    return {re.sub("[A-Z]", lambda found: "_" + found[0].lower(), name): value for name, value in body.items()}


def test_both_spellings_are_read_and_refused_alike(node):
    def create(kind, body):
        return node.post(f"/api/v1/app/{app}/{kind}", json=body)

    app = node.post("/api/v1/app", json={"name": "a"}).json()["id"]
    node.post("/api/v1/event-type", json={"name": (kind := uuid.uuid4().hex), "description": ""}).raise_for_status()
    endpoint = {"url": "http://127.0.0.1:9/", "disabled": True}
    fields = {"eventTypes": [kind], "rateLimit": 5, "retryScheduleSeconds": [1]}
    assert fields.items() <= create("endpoint", endpoint | in_snake_case(fields)).json().items()
    assert fields.items() <= create("endpoint", endpoint | {"event_types": None} | fields).json().items()
    for unfit in {"event_types": ["other"]} | fields, {"throttle_rate": "fast"}:
        assert create("endpoint", endpoint | unfit).status_code == 422

    message = {"eventType": kind, "event_id": "1", "ordering_key": "a", "payload": {"n": 1}}
    assert create("msg", message).json()["id"] == create("msg", in_snake_case(message)).json()["id"]
    assert create("msg", message | {"event_id": "no id!"}).status_code == 422
    assert create("msg", message | {"payload": {"n": 2}}).status_code == 409


def test_a_range_exempts_its_addresses(node):
    policy = {"rate": "1/year", "exempt": ["10.0.0.0/8", "fd00::/8"], "timeout_ms": 2000}
    assert node.put("/v1/policies/inside", json=policy).json()["exempt"] == policy["exempt"]
    for key, status in {"10.9.8.7": 200, "fd12:3::": 200, "11.0.0.0": 429}.items():
        check = {"checks": [{"policy": "inside", "key": key}]}
        assert [node.post("/v1/limits/check", json=check).status_code for _ in range(2)] == [200, status]
