"""The addresses of a name. Each new connection looks it up, but the last addresses serve if that fails or takes long."""

from __future__ import annotations

import math
import os
import socket
import threading
from concurrent.futures import Future
from functools import lru_cache
from ipaddress import ip_address
from typing import Any, NamedTuple

from .._clock import monotonic

Address = tuple[socket.AddressFamily, Any]

# Once a lookup has taken this long, connections go to the last addresses.
LOOKUP_WAIT_MAX = 0.25
# An address that responds with errors is kept for this long, so that overload causes no flood of new connections.
STAY_MIN = 1.0


class _Lookup(NamedTuple):
    #: Its result is the error, if there is one.
    ended: Future[OSError | None]
    begun_at: float
    pid: int


class Host:
    """Threads share it without a lock, because its list is replaced and never changed."""

    def __init__(self, name: str, port: int, is_tls: bool, ca: str | None) -> None:
        self.name, self.port, self.is_tls = name, port, is_tls
        #: The trusted certificates. Idle connections are kept by host, so clients with another `ca` don't get them.
        self.ca = ca
        #: No certificate has the dot at the end of an absolute name.
        self.tls_name = name.removesuffix(".")
        try:
            numeric = [(socket.AF_INET6 if ip_address(name).version == 6 else socket.AF_INET, (name, port))]
        except ValueError:
            numeric = []
        #: Calls go to the first one.
        self.addresses: list[Address] = [] if "%" in name else list(numeric)
        self._is_numeric = bool(self.addresses)
        self._lookup: _Lookup | None = None
        self._left_at = -math.inf
        self._turns = 0

    def look_up(self, timeout: float) -> tuple[Future[OSError | None] | None, float]:
        """Returns the lookup that a new connection should wait for, and for how many seconds."""
        if self._is_numeric:
            return None, 0.0
        lookup = self._lookup
        if lookup is None or lookup.ended.done() or lookup.pid != os.getpid():
            lookup = self._lookup = _Lookup(Future(), monotonic(), os.getpid())
            lookup.ended.set_running_or_notify_cancel()
            try:
                # An executor may be full of the application's work, and holds up the exit of the process.
                threading.Thread(target=self._find, args=(lookup.ended,), name="onceward", daemon=True).start()
            except RuntimeError:
                self._find(lookup.ended)
        return lookup.ended, min(timeout, lookup.begun_at + LOOKUP_WAIT_MAX - monotonic()) if self.addresses else timeout

    def _find(self, ended: Future[OSError | None]) -> None:
        failure = None
        try:
            found = [(one[0], one[4]) for one in socket.getaddrinfo(self.name.encode(), self.port, type=socket.SOCK_STREAM)]
            # Resolvers shuffle their results. The known addresses keep their order, so that calls stay at one.
            self.addresses = list(dict.fromkeys([*(known for known in self.addresses if known in found), *found]))
        except OSError as error:
            failure = error
        finally:
            ended.set_result(failure)

    def in_order(self, lookup: Future[OSError | None] | None, is_probe: bool) -> list[Address]:
        """Returns the addresses to try, or raises why there are none. Each probe begins with another one."""
        addresses = self.addresses
        if not addresses:
            raise (lookup.result() if lookup and lookup.done() else None) or TimeoutError("the name was not looked up in time")
        first = self._turns % len(addresses) if is_probe else 0
        self._turns += is_probe
        return addresses[first:] + addresses[:first]

    def prefer(self, address: Address) -> None:
        self.addresses = sorted(self.addresses, key=lambda known: known != address)

    def leave(self, address: Address) -> None:
        if address == self.addresses[0]:
            self.addresses, self._left_at = sorted(self.addresses, key=lambda known: known == address), monotonic()

    def try_another(self, address: Address) -> None:
        """Like `leave`, for an address that has responded with an error."""
        if monotonic() - self._left_at >= STAY_MIN:
            self.leave(address)


shared_host = lru_cache(1_000)(Host)
