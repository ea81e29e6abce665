"""The idle connections of a process or an event loop, which all its clients share. It does no I/O."""

from __future__ import annotations

from collections import defaultdict, deque
from contextlib import suppress
from typing import Generic, Protocol, TypeVar

from .._clock import monotonic
from .exchange import Exchange, Outcome
from .failures import Cause, NoResponse
from .host import Address, Host

# How long an unused connection is kept. Nodes, balancers and firewalls keep theirs longer.
IDLE_MAX = 15.0


class Connection(Protocol):
    address: Address

    def is_quiet(self) -> bool:
        """Whether the peer has neither closed it nor sent bytes since the last response. They would be read as the next one."""

    def close(self) -> None: ...


C = TypeVar("C", bound=Connection)


class Pool(Generic[C]):
    def __init__(self) -> None:
        # Each connection has the time of its last use. Threads need no lock for the ends of a deque.
        self._idle: defaultdict[Host, deque[tuple[C, float]]] = defaultdict(deque)

    def take(self, exchange: Exchange) -> C | None:
        """Returns the connection that was used last, so that those which a burst has left behind grow old and are closed."""
        self.expire()
        host = exchange.node.host
        while not exchange.is_probe:
            try:
                connection = self._idle[host].pop()[0]
            except IndexError:
                break
            if connection.address == host.addresses[0] and connection.is_quiet():
                return connection
            connection.close()
        return None

    def give_back(self, connection: C, exchange: Exchange, outcome: Outcome, is_reusable: bool) -> None:
        """Keeps or closes the connection, and chooses the address for the next calls."""
        host, has_failed = exchange.node.host, isinstance(outcome, NoResponse)
        if exchange.is_probe:
            has_failed |= not exchange.is_alive
            if not has_failed:
                host.prefer(connection.address)
        elif isinstance(outcome, NoResponse):
            # The other connections have probably met the same fate.
            self.close(host)
            if outcome.cause is not Cause.STALE:
                host.leave(connection.address)
        elif outcome.status_code >= 500:
            host.try_another(connection.address)
        if is_reusable and not has_failed:
            self._idle[host].append((connection, monotonic()))
        else:
            connection.close()

    def expire(self) -> bool:
        """Closes the old connections. Returns whether others are left."""
        oldest, is_left = monotonic() - IDLE_MAX, False
        for idle in list(self._idle.values()):
            try:
                while idle and idle[0][1] < oldest:
                    idle.popleft()[0].close()
            except IndexError:
                continue
            is_left |= bool(idle)
        return is_left

    def close(self, host: Host) -> None:
        with suppress(IndexError):
            while True:
                self._idle[host].pop()[0].close()
