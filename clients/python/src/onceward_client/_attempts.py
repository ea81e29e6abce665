"""Taking a key and ending its attempt, for `once` and the middleware.

A key must not stay held for work that never began, and work that is done must be recorded. So these steps go on in the
background if the caller is cancelled or its deadline passes.
"""

from __future__ import annotations

import base64
import math
import re
import threading
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar

from ._calls import Pause, Steps, Unavailable, problem_of
from ._clock import monotonic
from ._errors import Fenced, Refused, refusal
from ._log import log
from ._messages import with_application
from ._nodes import Call, Nodes, to_json
from ._transport.exchange import Response
from ._transport.routes import BEGINS, COMPLETIONS

T = TypeVar("T")
#: A response as the cluster stores it.
Stored = dict[str, Any]

# How long the lease of a handler is renewed. After that, the key of one that hangs follows `on_lease_expiry`.
RENEW_MAX = 600.0
# The shortest lease that a node grants.
LEASE_MIN = 0.1
# How long one `begin` waits on its node for another attempt.
WAIT_STEP = 1.0
# The shortest time between two of them, in case a mock responds without waiting.
POLL_MIN = 0.02
# This many calls of a process wait on their nodes, each with a connection. Further ones poll every `POLL_CROWDED` seconds.
WAITERS_MAX = 64
POLL_CROWDED = 0.5
_waiters: set[Call] = set()
# A longer completion isn't batched, and a longer text is sent as raw bytes instead of JSON.
BATCHED_BYTES_MAX = 16 << 10
# After a proxy or a mock has refused a raw body, bodies are sent in JSON for this long.
RETRY_RAW_AFTER = 60.0
# The largest body that a cluster keeps.
BODY_BYTES_MAX = 256 << 10
# A stored response has this header if only the fact that there was one is kept. Gates use the same name.
NOT_KEPT = "onceward-answer-not-kept"


def not_kept(status: int) -> Stored:
    """The stored response of work whose result can't be kept."""
    return {"status": status if 100 <= status < 600 else 500, "headers": {NOT_KEPT: "true"}}


def stored_body(body: str | bytes) -> Stored:
    if isinstance(body, str):
        return {"body": body}
    return {"body": base64.b64encode(body).decode(), "body_encoding": "base64"}


def body_of(stored: Stored) -> str | bytes:
    body: str = stored.get("body", "")
    return base64.b64decode(body) if stored.get("body_encoding") == "base64" else body


def acquire(nodes: Nodes, begin: dict[str, Any], wait: float, deadline: float) -> Steps[Response]:
    """Begins a key, and waits up to `wait` seconds for another attempt to end. Each call has `deadline` seconds."""
    begin = begin | {"attempt_id": uuid.uuid4().hex}
    end, step, may_have_applied = monotonic() + wait, 0.0, False
    call = _begin_call(begin, step)
    try:
        while True:
            try:
                response = yield from nodes.request(call, deadline)
            finally:
                _waiters.discard(call)
                may_have_applied |= call.may_have_applied
            step, code = min(end - monotonic(), WAIT_STEP), problem_of(response).get("code")
            if code != "in_progress" or step <= 0:
                break
            yield Pause(POLL_MIN)
            if len(_waiters) >= WAITERS_MAX:
                yield Pause(min(step, POLL_CROWDED))
                step = 0.0
            call = _begin_call(begin, step)
            if step:
                _waiters.add(call)
    except BaseException as error:
        if may_have_applied and not isinstance(error, GeneratorExit):
            _abandon_by_id(nodes, begin)
        raise
    if may_have_applied and response.status_code not in (200, 201):
        _abandon_by_id(nodes, begin)
        if code == "indeterminate":
            # It may be this attempt's own lease that has ended. Then the key is about to be free, and needs no person.
            raise Unavailable("a begin got no response, and a lease of the key has ended meanwhile")
    return response


def _begin_call(begin: dict[str, Any], wait: float) -> Call:
    call = Call("POST", "/v1/idempotency/begin", begin | {"wait_ms": int(wait * 1000)}, (begin["account"],), wait)
    call.batch_route = None if wait else BEGINS
    return call


def _abandon_by_id(nodes: Nodes, begin: dict[str, Any]) -> None:
    """Frees the key if the attempt has it, and retires its id, so that a `begin` that is still on its way takes nothing."""
    names = {name: begin[name] for name in ("account", "key", "attempt_id")}
    call, name = Call("POST", "/v1/idempotency/abandon", names, (begin["account"],)), _name(begin["account"], begin["key"])
    nodes.backlog.add(partial(nodes.request, call), lambda: f"the release of {name}, which may have been taken", is_doubtful=True)


def _name(account: str, key: str) -> str:
    return f"the idempotency key {key!r} of the account {account!r}"


def lease_expiry(given: str | None, has_receipt: bool) -> str:
    """Checks the option `on_lease_expiry`, and returns its value."""
    if given not in (None, "hold", "takeover"):
        raise ValueError('on_lease_expiry must be "hold" or "takeover"')
    if has_receipt and given == "hold":
        raise ValueError("with database, the receipt decides whether work runs again: leave out on_lease_expiry")
    return given or ("takeover" if has_receipt else "hold")


@dataclass(frozen=True)
class Held:
    """A key that an attempt holds."""

    nodes: Nodes
    account: str
    key: str
    token: int
    deadline: float
    #: A renewal holds this lock while it is in flight. `end_lease` takes it for good.
    _extending: threading.Lock = field(default_factory=threading.Lock, init=False, repr=False, compare=False)

    def renew(self, lease: float, seconds: float | None = None) -> Steps[None]:
        """Renews the lease three times in its length. If one renewal fails, the next may succeed."""
        end = monotonic() + (RENEW_MAX if seconds is None else seconds)
        while True:
            yield Pause(lease / 3)
            if monotonic() >= end:
                if seconds is not None:
                    log.warning("the work of the idempotency key %r has run for %g s, so its lease will end", self.key, seconds)
                    return
                log.warning("the work of the idempotency key %r has run for ten minutes: renew_for can bound that", self.key)
                end = math.inf
            if not self._extending.acquire(blocking=False):
                return
            try:
                if (yield from self._extend(lease)).status_code == 409:
                    return
            except Unavailable as error:
                log.warning("the lease of the idempotency key %r was not renewed: %s", self.key, error)
            finally:
                self._extending.release()

    def end_lease(self) -> Steps[None]:
        """Lets the lease end at once. A renewal in flight could undo that, so this waits for it."""
        while not self._extending.acquire(blocking=False):
            yield Pause(POLL_MIN)
        # Otherwise the lease ends by itself.
        with suppress(Unavailable):
            yield from self._extend(LEASE_MIN)

    def confirm(self, lease: float) -> Steps[bool]:
        """Returns whether the attempt certainly still holds the key."""
        return (yield from self._extend(lease)).status_code == 200

    def _extend(self, lease: float) -> Steps[Response]:
        return self._request("extend", {"lease_ms": int(lease * 1000)}, self.deadline)

    def abandon(self) -> Steps[None]:
        """Also retires the attempt's id, so that a `begin` that is still on its way can't take the key again."""
        # A key that isn't freed follows `on_lease_expiry`, which is safe.
        with suppress(Unavailable):
            steps = partial(self._request, "abandon", {"retire": True})
            yield from self._persist(steps, lambda: f"the release of {_name(self.account, self.key)}")

    def complete(self, stored: Stored, messages: list[Any]) -> Steps[bool]:
        """Stores the response, or returns false. Publishes the messages, but removes those that a node refuses from the list."""

        def describe() -> str:
            types = [message["eventType"] for message in messages]
            return f"the response of {_name(self.account, self.key)}, with the status {stored['status']} and the events {types}"

        return self._persist(partial(self._try_complete, stored, messages), describe)

    def _persist(self, steps: Callable[[float], Steps[T]], describe: Callable[[], str]) -> Steps[T]:
        try:
            return (yield from steps(self.deadline))
        except (Refused, GeneratorExit):
            raise
        except BaseException:
            self.nodes.backlog.add(steps, describe)
            raise

    def _try_complete(self, stored: Stored, messages: list[Any], deadline: float) -> Steps[bool]:
        """Leaves out the messages that a node's error names, and a response that can't be stored. Other refusals are raised."""
        is_kept = True
        while True:
            completion = {"response": stored, "messages": with_application(self.account, messages)}
            response = yield from self._request_completion(completion, deadline)
            if response.status_code == 200:
                return is_kept
            error, fields = refusal(response), _wrong_fields(response)
            if isinstance(error, Fenced):
                raise error
            named = {int(found[1]) for name in fields if (found := re.match(r"messages\[(\d+)\]", name))}
            # A node names no field if it can't read the call, as when the response makes it too large.
            blames_response = not fields or any(name.startswith("response") for name in fields)
            if refused := sorted(named & set(range(len(messages))), reverse=True):
                for index in refused:
                    message, name = messages.pop(index), _name(self.account, self.key)
                    event_type, payload = message["eventType"], to_json(message["payload"])
                    log.error("the event %r of %s is not published: %s; its payload: %s", event_type, name, error, payload)
            elif is_kept and blames_response and response.status_code in (400, 413):
                log.warning("the response of the idempotency key %r is not kept: %s", self.key, error)
                stored, is_kept = not_kept(stored["status"]), False
            else:
                raise error

    def _request_completion(self, completion: dict[str, Any], deadline: float) -> Steps[Response]:
        stored = dict(completion["response"])
        if monotonic() >= self.nodes.raw_refused_until and (raw := _take_raw_body(stored)):
            call = self._call("complete", completion | {"response": stored})
            call.append(raw)
            response = yield from self.nodes.request(call, deadline)
            if response.status_code < 400 or response.is_from_node:
                return response
            self.nodes.raw_refused_until = monotonic() + RETRY_RAW_AFTER
        call = self._call("complete", completion)
        # The deliveries of its messages belong to the trace of the call, and a batch has only one.
        needs_trace = completion["messages"] and not self.nodes.is_direct
        if len(call.content or b"") <= BATCHED_BYTES_MAX and not needs_trace:
            call.batch_route = COMPLETIONS
        return (yield from self.nodes.request(call, deadline))

    def _request(self, operation: str, body: dict[str, Any], deadline: float) -> Steps[Response]:
        return self.nodes.request(self._call(operation, body), deadline)

    def _call(self, operation: str, body: dict[str, Any]) -> Call:
        names = {"account": self.account, "key": self.key, "token": self.token}
        return Call("POST", f"/v1/idempotency/{operation}", names | body, (self.account,))


def _wrong_fields(response: Response) -> list[str]:
    """The fields that a node's error names. A proxy's `errors` may have any form."""
    errors = problem_of(response).get("errors")
    return [str(one["field"]) for one in errors if isinstance(one, dict) and "field" in one] if isinstance(errors, list) else []


def _take_raw_body(stored: Stored) -> bytes | None:
    """Takes a long text out of a response, and returns its bytes. One with a lone surrogate is left for the node to refuse."""
    if len(stored.get("body", "")) > BATCHED_BYTES_MAX and "body_encoding" not in stored:
        with suppress(UnicodeEncodeError):
            text: str = stored.pop("body")
            return text.encode()
    return None
