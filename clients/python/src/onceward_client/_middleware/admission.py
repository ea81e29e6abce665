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
from .._leases import Cost, Lease
from .messages import Headers, Request

#: Under this name, a handler finds the cost of its request.
COST = "onceward_cost"
#: Under this name, it finds the attempt of its idempotency key.
ATTEMPT = "onceward"


class RequestCost(Cost):
    """All middleware of a request shares it."""

    def __init__(self) -> None:
        super().__init__()
        #: Whether middleware has answered instead of the handler.
        self._is_waived = False
        #: The task of a handler that goes on although its request is cancelled.
        self._task: asyncio.Future[Any] | None = None


def state_of(request: Request) -> MutableMapping[str, Any]:
    """Returns where the middleware of a request keeps its attempt and its cost: the scope, the environ, or Django's request."""
    raw = request.raw
    # The request of Django REST framework wraps Django's.
    return raw if isinstance(raw, MutableMapping) else vars(getattr(raw, "_request", raw))


def note_exception(state: MutableMapping[str, Any]) -> None:
    """Notes that the handler has raised an exception, whatever response the framework makes of it."""
    if attempt := state.get(ATTEMPT):
        attempt._note_exception()


def waive(request: Request) -> None:
    """Notes that the request never reaches its handler, so that the estimates of limits further outside come back."""
    if cost := state_of(request).get(COST):
        cost._is_waived = True


@dataclass(slots=True)
class Admission:
    #: Only a limit with leases has the first five.
    cost: RequestCost | None = None
    reserves: Collection[str] = ()
    slots: Collection[str] = ()
    counts: Collection[int] | None = None
    timeout: float = 0.0
    #: The headers for the handler's response.
    headers: Headers = field(default_factory=list)
    #: It is `None` if there is nothing to settle, or no longer.
    lease: Lease | None = None
    #: By status, the steps that clear the key.
    resets: Mapping[int, Callable[[], Steps[None]]] | None = None
    _status: int | None = None
    _bytes_left: int | None = None

    @property
    def is_open(self) -> bool:
        """Whether anything waits for the end of the response."""
        return self.lease is not None or self.resets is not None

    def start(self, method: str, status: int, headers: Headers) -> None:
        self._status = status
        length = next((value for name, value in headers if name.lower() == "content-length"), "")
        self._bytes_left = 0 if method == "HEAD" or status in (204, 304) else int(length) if length.isdecimal() else None

    def is_completed_by(self, chunk: bytes) -> bool:
        """Counts a chunk, and returns whether the client has the whole response with it."""
        if self._bytes_left is None:
            return False
        self._bytes_left -= len(chunk)
        return self._bytes_left <= 0

    def end(self, is_whole: bool) -> Steps[None]:
        """Settles the lease. A response that breaks off costs at least its estimate. Only the first call has an effect."""

        def cost_of(policy: str, estimate: int) -> int:
            # Without a status, the request counts. Otherwise a client could guess for free by hanging up.
            if policy in self.slots or (self.counts is not None and self._status not in (None, *self.counts)):
                return 0
            if self.cost is None or policy not in self.reserves:
                return estimate
            cost = self.cost._settle(policy, estimate)
            return 0 if self.cost._is_waived else cost if is_whole else max(cost, estimate)

        lease, self.lease = self.lease, None
        if lease is not None:
            yield from lease.settle(cost_of, self.timeout)
        resets, self.resets = self.resets, None
        if resets and self._status and self._status in resets:
            yield from resets[self._status]()

    def fail(self) -> Steps[None]:
        """Ends a request whose handler has raised an exception. The server answers 500, unless the response has begun."""
        has_begun = self._status is not None
        self._status = self._status or 500
        return self.end(is_whole=not has_begun)


class WatchedBody:
    """The chunks of a response, for a server that blocks its thread. The admission ends with them."""

    def __init__(self, chunks: Iterable[bytes], admission: Admission, run: Callable[[Steps[None]], Any]) -> None:
        self._chunks, self._admission, self._run = chunks, admission, run

    def __iter__(self) -> Iterator[bytes]:
        try:
            for chunk in self._chunks:
                if self._admission.is_completed_by(chunk):
                    self._run(self._admission.end(is_whole=True))
                yield chunk
        except Exception:
            self._run(self._admission.fail())
            raise
        self._run(self._admission.end(is_whole=True))

    def close(self) -> None:
        try:
            if close := getattr(self._chunks, "close", None):
                close()
        finally:
            self._run(self._admission.end(is_whole=False))
