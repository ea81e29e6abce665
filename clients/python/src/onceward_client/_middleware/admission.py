"""A request that has passed a limit, until its response ends.

An adapter calls `start` with the head of the response, and `end` before the last bytes leave. A client that has the whole
response may send its next request at once, and must find its slot free.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, MutableMapping
from dataclasses import dataclass, field
from typing import Any

from .._calls import Steps
from .._charges import Charge
from .._leases import Cost
from .fallback import Passed
from .messages import Headers, Request

#: Under this name, a handler finds the cost of its request.
COST = "onceward_cost"
#: Under this name, it finds the attempt of its idempotency key.
ATTEMPT = "onceward"
#: Under this name, the layers of a request share its `Handling`.
HANDLING = "onceward.handling"


@dataclass(slots=True)
class Handling:
    """What the layers further inside tell the limits of a request."""

    #: Whether middleware keeps the request from its handler.
    is_waived: bool = False
    #: The task of a handler that goes on although its request is cancelled.
    task: asyncio.Future[Any] | None = None
    #: The status of a handler whose response has been replaced, because it is not stored yet.
    status: int | None = None


def state_of(request: Request) -> MutableMapping[str, Any]:
    """Returns where the middleware of a request keeps its attempt and its cost: the scope, the environ, or Django's request."""
    raw = request.raw
    # The request of Django REST framework wraps Django's, and has that one's methods.
    return raw if isinstance(raw, MutableMapping) else vars(getattr(raw.get_host, "__self__", raw))


def note_exception(state: MutableMapping[str, Any]) -> None:
    """Notes that the handler has raised an exception, whatever response the framework makes of it."""
    if attempt := state.get(ATTEMPT):
        attempt._note_exception()


def waive(request: Request, is_waived: bool = True) -> None:
    """Notes that the request never reaches its handler, so that limits further outside refund quotas and estimates."""
    if handling := _shared_by_layers(request).get(HANDLING):
        handling.is_waived = is_waived


def note_status(request: Request, status: int) -> None:
    """Lets limits further outside charge this status. The retry of the request is a replay, which is free."""
    if handling := _shared_by_layers(request).get(HANDLING):
        handling.status = status


def handling_of(request: Request) -> Handling:
    """For a request that a limit has just admitted. A sub-request finds the object of its parent."""
    handling: Handling = _shared_by_layers(request).setdefault(HANDLING, Handling())
    handling.is_waived, handling.status = False, None
    return handling


def _shared_by_layers(request: Request) -> MutableMapping[str, Any]:
    """Also ASGI or WSGI middleware around Django sees this."""
    state = state_of(request)
    return state if state is request.raw else state.get("scope") or state.get("environ") or state


@dataclass(slots=True)
class Admission:
    #: Only a limit with leases has the first four.
    cost: Cost | None = None
    reserves: Collection[str] = ()
    slots: Collection[str] = ()
    counts: Collection[int] | None = None
    timeout: float = 0.0
    #: The headers for the handler's response.
    headers: Headers = field(default_factory=list)
    #: It is `None` if there is nothing to settle or refund, or no longer.
    charge: Charge | None = None
    #: What the fallback has taken, if the status decides about it.
    passed: Passed | None = None
    #: An admission with a charge or with `passed` has one.
    handling: Handling | None = None
    #: By status, the steps that clear the key. They get whether the fallback has let the request pass.
    resets: Mapping[int, Callable[[bool], Steps[None]]] | None = None
    #: Whether the client is known to have hung up.
    has_left: bool = False
    _status: int | None = None
    _has_left_early: bool = False
    _bytes_left: int | None = None
    _has_sent_bytes: bool = False

    @property
    def is_open(self) -> bool:
        """Whether anything waits for the end of the response."""
        return self.charge is not None or self.resets is not None or self.passed is not None

    @property
    def needs_body(self) -> bool:
        """Whether anything waits for the end of a handler's response. A quota without a lease needs only its head."""
        has_lease = self.charge is not None and self.charge.lease is not None
        return has_lease or self.resets is not None or self.passed is not None

    @property
    def lacks_cost(self) -> bool:
        """Whether the response has begun, and a reservation still waits for its cost."""
        is_waiting = self.charge is not None and self._status is not None
        return is_waiting and self.cost is not None and not all(map(self.cost._is_set, self.reserves))

    @property
    def _is_waived(self) -> bool:
        return self.handling is not None and self.handling.is_waived

    @property
    def _charged_status(self) -> int | None:
        """Without a status, the request counts. Otherwise a client could guess for free by hanging up."""
        return None if self._has_left_early else (self.handling and self.handling.status) or self._status

    @property
    def _has_failed(self) -> bool:
        """Whether the caller is unknown or refused, or the handler has failed. That costs no quota."""
        status = self._charged_status
        return status is not None and (status in (401, 429) or status >= 500)

    def _note_status(self, status: int) -> None:
        self._has_left_early |= self.has_left and self._status is None
        self._status = status

    def start(self, method: str, status: int, headers: Headers) -> None:
        self._note_status(status)
        if not (self.needs_body or self._is_waived or self._has_failed):
            self.charge = None
        length = next((value for name, value in headers if name.lower() == "content-length"), "")
        self._bytes_left = 0 if method == "HEAD" or status in (204, 304) else int(length) if length.isdecimal() else None

    def is_completed_by(self, chunk: bytes) -> bool:
        """Counts a chunk, and returns whether the client has the whole response with it."""
        self._has_sent_bytes |= bool(chunk)
        if self._bytes_left is None:
            return False
        self._bytes_left -= len(chunk)
        return self._bytes_left <= 0

    def end(self) -> Steps[None]:
        """Settles or refunds the charge, and clears the key. Only the first call has an effect."""
        passed, self.passed = self.passed, None
        if passed is not None and self._is_free:
            passed.give_back()
        charge, self.charge = self.charge, None
        if charge is not None:
            yield from charge.settle(self._cost_of, self.timeout, self._is_waived, self._has_failed)
        resets, self.resets = self.resets, None
        if resets and self._status and self._status in resets:
            yield from resets[self._status](passed is not None)

    @property
    def _is_free(self) -> bool:
        return self.counts is not None and self._charged_status not in (None, *self.counts)

    def _cost_of(self, policy: str, estimate: int) -> int:
        status = self._charged_status
        if policy in self.slots or self._is_free:
            return 0
        if self.cost is None or policy not in self.reserves:
            return estimate
        has_failed = self.counts is None and status not in (None, 101) and status not in range(200, 300)
        cost = self.cost._settle(policy, 0 if has_failed else estimate)
        return 0 if self._is_waived else cost

    def fail(self) -> Steps[None]:
        """Ends a request whose handler or stream has raised an exception."""
        self._note_failure()
        return self.end()

    def _note_failure(self) -> None:
        """A failure before the first byte of the body counts as a 500. A hang-up is no failure, and a WebSocket has no body."""
        if self._status is None or not (self._has_sent_bytes or self.has_left or self._status == 101):
            self._note_status(500)


class WatchedBody:
    """The chunks of a response, for a server that blocks its thread. The admission ends with them."""

    def __init__(self, chunks: Iterable[bytes], admission: Admission, run: Callable[[Steps[None]], Any]) -> None:
        self._chunks, self._admission, self._run = chunks, admission, run

    def __iter__(self) -> Iterator[bytes]:
        try:
            for chunk in self._chunks:
                if self._admission.is_completed_by(chunk):
                    self._run(self._admission.end())
                yield chunk
        except Exception:
            self._run(self._admission.fail())
            raise
        self._run(self._admission.end())

    def close(self) -> None:
        try:
            if close := getattr(self._chunks, "close", None):
                close()
        finally:
            self._run(self._admission.end())
