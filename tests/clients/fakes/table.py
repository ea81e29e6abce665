"""Calls that a fake must answer as a node does. `refused` marks those that it may accept with a warning."""


def post(path, **body):
    return "POST", path, body


def policy(name, **body):
    return "PUT", f"/v1/policies/{name}", body


def item(name, key, **more):
    return {"rate" if "/" in name or " " in name else "policy": name, "key": key, **more}


def check(name, key, cost=1, plan=None, **more):
    return post("/v1/limits/check", checks=[item(name, key, cost=cost, **({"plan": plan} if plan else {}))], **more)


def reserve(name, key, cost, request_id):
    return check(name, key, cost, request_id=request_id, lease_ms=3_600_000)


def settle(name, key, request_id, **cost):
    return post("/v1/limits/settle", checks=[item(name, key, **cost)], request_id=request_id)


def extend(name, key, request_id):
    return post("/v1/limits/extend", checks=[item(name, key)], request_id=request_id, lease_ms=3_600_000)


def assign(name, key, plan):
    return post(f"/v1/policies/{name}/assignments", assignments=[{"key": key, "plan": plan}])


def usage(name, key):
    return "GET", f"/v1/limits/{name}/{key}", None


def begin(key, attempt, **more):
    terms = {"fingerprint": "f", "lease_ms": 3_600_000, "attempt_id": attempt} | more
    return post("/v1/idempotency/begin", account="shop", key=key, **terms)


def end(call, key, attempt, **more):
    """The runner puts the attempt's token in the place of its name."""
    return post(f"/v1/idempotency/{call}", account="shop", key=key, token=attempt, **more)


def abandon(key, attempt):
    return post("/v1/idempotency/abandon", account="shop", key=key, attempt_id=attempt)


def complete(key, attempt, body="paid", **more):
    return end("complete", key, attempt, response={"status": 201, "headers": {}, "body": body}, **more)


def publish(app, event_id, event_type="paid", **payload):
    return post(f"/api/v1/app/{app}/msg", eventType=event_type, eventId=event_id, payload=payload)


def refused(call):
    return (*call, "refused")


def until_it_changes(call):
    """The runner repeats it while the key is in progress or completed."""
    return (*call, "waits")


TAKEOVER = {"on_lease_expiry": "takeover"}
PLANS = {"pro": {"rate": "5/year"}, "unpaid": "deny"}
TABLE = [
    policy("trial", rate="2/year", shadow=True),
    policy("api", rate="3/year", plans=PLANS, exempt=["health", "in:*"], overrides={"in:bad": "deny", "big": {"rate": "9/year"}}),
    *[check("api", "a", 2), check("api", "a", 2), check("api", "a", 4), check("api", "a", mode="peek"), usage("api", "a")],
    *[check("api", "a"), check("api", "a", mode="peek"), check("api", "a", plan="pro")],
    *[post("/v1/limits/reset", **item("api", "a")), check("api", "a")],
    *[("DELETE", "/v1/limits/api/a", None), check("api", "a")],
    *[check("api", key, 2) for key in ("health", "in:a", "in:a", "in:bad", "big")],
    *[check("api", "id", request_id="1"), check("api", "id"), check("api", "id", request_id="1"), usage("api", "id")],
    *[check("api", "id", 2, request_id="1"), check("api", "other", request_id="1")],
    *[check("api", "id", 2, request_id="2"), check("api", "id", request_id="2")],
    *[post("/v1/limits/refund", **item("api", "id"), cost=1, request_id="1")] * 2,
    usage("api", "id"),
    *[post("/v1/limits/check", checks=[item("api", "all"), item("1/year", "all")])] * 2,
    *[check("1 per year", "all"), usage("api", "all")],
    *[check("api", "same", request_id="1"), check("api", "same", plan="pro", request_id="1")],
    post("/v1/limits/check", checks=[item("api", "more"), item("api", "same")], request_id="1"),
    *[reserve("api", "same", 1, "1"), settle("api", "same", "1"), usage("api", "same"), check("2.5/day", "a")],
    *[call for limit in (5, 9, 2) for call in (policy("edited", rate=f"{limit}/year"), check("edited", "a"))],
    *map(refused, [usage("unknown", "a"), post("/v1/limits/reset", **item("unknown", "a")), check("10k/day", "a")]),
    *map(refused, [check("0/day", "a"), check("api", "h", request_id=""), check("api", "i", request_id="1", lease_ms=1)]),
    *[reserve("api", "j", 1, "1"), refused(settle("api", "j", "1", cost=-1)), refused(begin("long", "1", fingerprint="f" * 129))],
    *map(refused, [policy("a", algorithm="no", rate="1/s"), policy("b", limit=5), policy("c", rate="1/s", plans={"a": "2/s"})]),
    policy("paid", default="deny", plans=PLANS),
    *[check("paid", "a"), check("paid", "a", plan="pro"), check("paid", "a", plan="unpaid")],
    *[assign("paid", "b", "pro"), check("paid", "b"), usage("paid", "b"), assign("paid", "b", None), check("paid", "b")],
    policy("burst", rate="1/year", burst=4),
    *[policy("burst", rate="1/year", burst=5), check("burst", "a"), check("burst", "b", 6), check("1/year", "large", 2)],
    *[policy("blocks", rate="1/year", overrides={"bad": "deny", "big": {"rate": "9/year"}}), policy("blocks", rate="2/year")],
    *[check("blocks", "bad"), check("blocks", "big"), policy("blocks", rate="2/year", overrides={}), check("blocks", "bad")],
    *[post("/v1/limits/check", checks=[item("trial", "a"), item("1/year", "trial")])] * 3,
    *[check("trial", "a", mode="peek"), check("trial", "b", 3), reserve("trial", "a", 1, "1"), settle("trial", "a", "1")],
    post("/v1/limits/refund", **item("trial", "a"), cost=1, request_id="2"),
    policy("login", rate="3/year", ban_ms=3_600_000),
    *[check("login", "a", 2), check("login", "a", 2, mode="peek"), usage("login", "a"), check("login", "a", 2)],
    *[check("login", "a"), post("/v1/limits/reset", **item("login", "a")), check("login", "a")],
    *[post("/v1/limits/check", checks=[item("login", "b"), item("1/year", "login")])] * 2,
    *[check("login", "b"), reserve("login", "c", 3, "1"), check("login", "c")],
    *map(refused, [policy("d", rate="1/s", ban_ms=5), policy("e", algorithm="calendar", rate="1/day", shadow=True)]),
    policy("tokens", algorithm="calendar", rate="100/month"),
    *[reserve("tokens", "a", 60, "1"), reserve("tokens", "a", 60, "1"), reserve("tokens", "a", 60, "2")],
    *[extend("tokens", "a", "1"), settle("tokens", "a", "1", cost=10), settle("tokens", "a", "1", cost=10)],
    *[settle("tokens", "a", "1", cost=11), extend("tokens", "a", "1"), reserve("tokens", "a", 60, "1")],
    *[settle("tokens", "a", "none"), reserve("tokens", "a", 10, "3"), settle("tokens", "a", "3", cost=120)],
    *[check("tokens", "a"), usage("tokens", "a"), reserve("tokens", "b", 7, "1"), settle("tokens", "b", "1")],
    *[check("tokens", "c", 5, retry_id="1")] * 2,
    *[post("/v1/limits/refund", **item("tokens", "c"), cost=5, request_id="1")] * 2,
    *[usage("tokens", "c"), refused(check("tokens", "d", retry_id="1", request_id="1"))],
    *[check("api", "retried", retry_id="1")] * 2,
    post("/v1/limits/refund", **item("api", "retried"), cost=1, request_id="1"),
    *[post("/v1/limits/check", checks=[item("api", "both"), item("tokens", "both")], retry_id="1")] * 2,
    policy("open", algorithm="calendar", rate="9/month", on_unavailable="allow"),
    policy("closed", rate="1/year", on_unavailable="deny"),
    *[check("open", "a"), check("closed", "a"), check("closed", "a")],
    policy("slots", algorithm="concurrency", limit=1, plans={"pro": {"limit": 2}}),
    *[reserve("slots", "a", 1, "1"), reserve("slots", "a", 1, "2"), usage("slots", "a"), settle("slots", "a", "1")],
    *[reserve("slots", "a", 1, "3"), ("DELETE", "/v1/limits/slots/a", None), reserve("slots", "a", 1, "4")],
    refused(post("/v1/limits/reset", **item("tokens", "b"))),
    *map(refused, [check("unknown", "a"), check("api", "c", plan="gold"), assign("api", "d", "gold"), check("slots", "b")]),
    *map(refused, [check("api", ""), check("api", "k" * 513), check("api", "e", 0), check("5/fortnight", "a")]),
    *map(refused, [check("api", "f", lease_ms=1_000), policy("No Name", rate="1/s"), policy("empty")]),
    *map(refused, [policy("typo", rate="1/s", brust=2), policy("wrong", rate="fast"), check("api", "g", -1)]),
    refused(post("/v1/limits/check", checks=[item("api", str(number)) for number in range(17)])),
    *[post("/api/v1/app?get_if_exists=true", name="shop", uid="shop")] * 2,
    *[publish("shop", "1", n=1), publish("shop", "1", n=1), publish("shop", "1", n=2)],
    *map(refused, [publish("nobody", "1"), publish("shop", "2", "no type!"), publish("shop", "no id!")]),
    refused(post("/api/v1/app/shop/msg", eventType="paid", payload="text")),
    post("/api/v1/app/new/msg", eventType="paid", payload={}, application={"name": "new", "uid": "new"}),
    publish("new", "1"),
    *[begin("k", "1"), begin("k", "1"), begin("k", "2"), begin("k", "1", fingerprint="g"), end("abandon", "k", "1")],
    *[begin("k", "2"), complete("k", "1"), end("extend", "k", "1", lease_ms=60_000), end("extend", "k", "2", lease_ms=60_000)],
    *[complete("k", "2"), complete("k", "2"), complete("k", "2", "other"), end("abandon", "k", "2")],
    *[begin("k", "2"), begin('"k"', "3"), ("DELETE", "/v1/idempotency/shop/k", None), begin("k", "4")],
    *[begin("taken", "1", lease_ms=100, **TAKEOVER), until_it_changes(begin("taken", "2", **TAKEOVER))],
    *[complete("taken", "1"), complete("taken", "2")],
    *[begin("held", "1", lease_ms=100, on_lease_expiry="hold"), until_it_changes(begin("held", "2"))],
    *[complete("held", "1"), begin("held", "2")],
    *[begin("default", "1", lease_ms=100), until_it_changes(begin("default", "2", **TAKEOVER))],
    *[abandon("default", "2"), begin("default", "3"), abandon("default", "1"), begin("default", "4")],
    *[begin("mixed", "1", lease_ms=100, **TAKEOVER), until_it_changes(begin("mixed", "2")), begin("mixed", "3", **TAKEOVER)],
    *[begin("failed", "1", **TAKEOVER), end("extend", "failed", "1", lease_ms=100)],
    until_it_changes(begin("failed", "2", **TAKEOVER)),
    *[abandon("lost", "0"), begin("lost", "1"), abandon("lost", "2"), begin("lost", "3"), abandon("lost", "1")],
    *[begin("lost", "0"), begin("lost", "1"), begin("lost", "4"), complete("lost", "4")],
    *[abandon("lost", "4"), begin("lost", "5")],
    *[begin("brief", "1", ttl_ms=1_000), complete("brief", "1"), until_it_changes(begin("brief", "2"))],
    *[begin("large", "1"), refused(complete("large", "1", "a" * 300_000))],
    *[begin("event", "1"), refused(complete("event", "1", messages=[{"eventType": "no type!", "payload": {}}]))],
    *map(refused, [begin("", "1"), begin("k" * 256, "1"), begin("a\nb", "1"), begin("short", "1", lease_ms=1)]),
]
