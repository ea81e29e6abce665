"""What the application does in every framework. tests/clients/README.md describes it."""

import os
import time
from urllib.request import ProxyHandler, build_opener

NODES = os.environ["ONCEWARD_NODES"].split()
HEADERS = {"location": "/payments/1", "set-cookie": "session=1"}


def user(request):
    return request.headers.get("x-user")


def limit(name, limit, **options):
    return {"limit": limit, "when": lambda request: request.headers.get("x-limit") == name, "timeout": 5} | options


def plan(request):
    return request.headers.get("x-plan")


LEASED = {"key": user, "lease": 3_600, "timeout": 30}
PAID = limit("paid", "requests", slots="slots", reserve={"tokens": lambda _: 100}, plan=plan, **LEASED)
OUTER = PAID | {"when": lambda request: "x-outer" in request.headers}
LIMITS = [
    limit("user", ["3 per hour", "100/day"], key=user),
    limit("address", "2/hour", scope=os.environ["NAME"]),
    *(
        {"limit": rate, "key": user, "when": lambda request, name=name: request.headers.get("x-limit") == name}
        for name, rate in [("hourly", "1000/hour"), ("secondly", "100/s"), ("scarce", "scarce")]
    ),
    limit("closed", "1000/s", fail_open=False),
    limit("strict", "strict"),
    limit("missing", "missing"),
    limit("login", "login", counts=[401], **LEASED),
    PAID,
]
IDEMPOTENCY = {"account": user, "lease": 3, "wait": 0.2, "max_body_bytes": 10_000}


def stall():
    time.sleep(2)
    return ""


def charge(query):
    with build_opener(ProxyHandler({})).open(f"{os.environ['BANK']}/{query['order']}") as answer:
        return int(answer.read())


def streamed(rest, cost):
    while rest == "endless":
        yield b"more"
        time.sleep(0.05)
    yield b"first"
    charge({"order": rest})
    cost.set(40)
    yield b"last"


def receipt(query, number, amount, attempt, cost):
    """Returns the status, the body as a dictionary or an iterator of chunks, and the headers."""
    body = {"charge": number, "amount": amount, "token": attempt and attempt.token}
    if "cost" in query:
        cost.set(int(query["cost"]))
    if "crash" in query:
        raise RuntimeError("the handler crashes")
    if "size" in query:
        body = iter([b"\xff" * (int(query["size"]) // 2)] * 2)
    if "rest" in query:
        body = streamed(query["rest"], cost)
    return int(query.get("status", 201)), body, HEADERS | ({"content-length": query["size"]} if "length" in query else {})
