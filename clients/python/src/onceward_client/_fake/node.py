"""The calls that the fake knows."""

from __future__ import annotations

from typing import Any

from .._log import log
from . import Json, Reply, problem
from .keys import Keys
from .limits import Limits
from .mistakes import rules_of
from .policies import Policies


class FakeNode:
    def __init__(self) -> None:
        self.policies = Policies()
        self.messages: dict[str, list[tuple[str, Any]]] = {}
        self._apps: set[str] = set()
        self.reset()

    def reset(self) -> None:
        self.messages.clear()
        self.policies.assignments.clear()
        self._limits, self._keys = Limits(self.policies), Keys(self._publish)
        self._events: dict[tuple[str, object], tuple[str, Json]] = {}

    def answer(self, call: list[str], body: Json) -> tuple[int, Json, dict[str, str]]:
        """`call` is the method and the segments of the path. Returns the status, the body and the headers."""
        headers = {}
        if broken := [rule for holds, rule in rules_of(self.policies, self._apps, call, body) if not holds]:
            log.warning("a real node would refuse %s %r: %s", call[0], "/" + "/".join(call[1:]), broken[0])
            headers["onceward-warning"] = "1"
        status, answer = self._reply(call, body)
        enforced = [result for result in answer.get("results", ()) if "allowed" in result and not result.get("shadow")]
        if told := min(enforced, key=lambda result: (result["allowed"], result["remaining"]), default=None):
            headers |= {"ratelimit-limit": str(told["limit"]), "ratelimit-remaining": str(told["remaining"])}
            headers |= {"retry-after": str(-(-told["retry_after_ms"] // 1000))} if told["retry_after_ms"] else {}
        return status, answer, headers

    def _reply(self, call: list[str], body: Json) -> Reply:
        policies, limits = self.policies, self._limits
        match call:
            case ["POST", "v1", "limits", "check"]:
                return limits.check(body)
            case ["POST", "v1", "limits", "extend" | "settle" as name]:
                return limits.lease(body, settles=name == "settle")
            case ["POST", "v1", "limits", "refund"]:
                return limits.refund(policies.bucket(body), body)
            case ["POST", "v1", "limits", "reset"]:
                return limits.reset(policies.bucket(body))
            case ["GET" | "DELETE" as method, "v1", "limits", policy, key]:
                bucket = policies.bucket(body | {"policy": policy, "key": key})
                return (200, limits.usage(bucket)) if method == "GET" else limits.reset(bucket)
            case ["POST", "v1", "policies", policy, "assignments"]:
                return policies.assign(policy, body["assignments"])
            case ["PUT", "v1", "policies", policy]:
                status = 200 if policy in policies.specs else 201
                limits.put(policy, body)
                return status, body
            case ["POST", "v1", "idempotency", "begin"]:
                return self._keys.begin(body)
            case ["POST", "v1", "idempotency", "extend" | "abandon" | "complete" as name]:
                return self._keys.end(name, body)
            case ["DELETE", "v1", "idempotency", account, key]:
                return self._keys.delete(account, key)
            case ["POST", "api", "v1", "app"]:
                status = 200 if (app := body.get("uid") or body["name"]) in self._apps else 201
                self._apps.add(app)
                return status, {"id": app}
            case ["POST", "api", "v1", "app", app, "msg"]:
                return self._publish(app, body)
            case ["POST", "v1", "messages"]:
                return 200, {"results": [self._publish_for_account(dict(message)) for message in body["messages"]]}
        return problem(404, "not_found", f"the fake cluster has nothing at /{'/'.join(call[1:])}")

    def _publish_for_account(self, message: Json) -> Json:
        status, answer = self._publish(message.pop("account"), message | {"application": True})
        return answer | {"status": status}

    def _publish(self, app: str, message: Json) -> Reply:
        if message.get("application"):
            self._apps.add(app)
        message = message | {"application": None}
        event = app, message.get("eventId") or len(self._events)
        if event not in self._events:
            self._events[event] = f"msg_{len(self._events) + 1}", message
            self.messages.setdefault(app, []).append((message["eventType"], message["payload"]))
        message_id, known = self._events[event]
        return (202, {"id": message_id}) if known == message else problem(409, "conflict", "another message has this eventId")
