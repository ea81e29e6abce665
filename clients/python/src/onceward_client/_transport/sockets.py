"""The default transport for callers that block their thread or greenlet."""

from __future__ import annotations

import select
import socket
from collections.abc import Callable
from concurrent.futures import wait
from ssl import SSLError
from typing import TypeVar

from .exchange import Exchange, Outcome
from .failures import Cause, joined
from .host import Address
from .http1 import RoundTrip
from .pool import Pool
from .tls import tls_context

T = TypeVar("T")
R = TypeVar("R")

# A timeout is spent in this many waits. A pause of the process, or of gevent's loop, uses up only one of them.
WAITS = 4
READ_BYTES = 64 << 10


class _Connection:
    def __init__(self, stream: socket.socket, address: Address) -> None:
        self.stream, self.address = stream, address

    def is_quiet(self) -> bool:
        # `select` takes no high descriptors, but Windows and eventlet have nothing else.
        if not hasattr(select, "poll"):
            return not select.select([self.stream], [], [], 0)[0]
        poll = select.poll()
        poll.register(self.stream, select.POLLIN)
        return not poll.poll(0)

    def close(self) -> None:
        self.stream.close()


class SocketTransport:
    def __init__(self) -> None:
        self.pool: Pool[_Connection] = Pool()

    def exchange(self, exchange: Exchange) -> Outcome:
        timeout_ms, kept = exchange.begin(), self.pool.take(exchange)
        try:
            connection = kept or _connect(exchange)
        except OSError as error:
            cause = Cause.SILENT if isinstance(error, TimeoutError) else Cause.UNREACHABLE
            return exchange.failure(cause, error, was_sent=False)
        round_trip = RoundTrip(exchange, kept is not None)
        try:
            outcome = _round_trip(connection.stream, round_trip, round_trip.request(timeout_ms), exchange.timeout + exchange.wait)
        except TimeoutError:
            outcome = exchange.failure(Cause.SILENT)
        except OSError as error:
            outcome = round_trip.broken(error)
        except BaseException:
            connection.close()
            raise
        self.pool.give_back(connection, exchange, outcome, round_trip.is_reusable)
        return outcome


def _connect(exchange: Exchange) -> _Connection:
    host, errors = exchange.node.host, []
    lookup, seconds = host.look_up(exchange.timeout)
    if lookup is not None:
        wait([lookup], max(seconds, 0))
    for address in host.in_order(lookup, exchange.is_probe):
        stream = None
        try:
            stream = socket.socket(address[0], socket.SOCK_STREAM)
            stream.settimeout(exchange.timeout)
            stream.connect(address[1])
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            wrapped = tls_context(host.ca).wrap_socket(stream, server_hostname=host.tls_name) if host.is_tls else stream
            return _Connection(wrapped, address)
        except OSError as error:
            errors.append(error)
            host.leave(address)
            if stream is not None:
                stream.close()
            if isinstance(error, TimeoutError):
                break
    raise joined(errors)


def _round_trip(connection: socket.socket, round_trip: RoundTrip, request: bytes, timeout: float) -> Outcome:
    if connection.gettimeout() != timeout / WAITS:
        connection.settimeout(timeout / WAITS)
    is_sent = True
    try:
        while request:
            request = request[_with_timeout(connection.send, request) :]
    except (ConnectionError, SSLError):
        # A node may refuse a large body before it has read it, and its response tells why.
        is_sent = False
    while (outcome := round_trip.feed(_with_timeout(connection.recv, READ_BYTES))) is None:
        pass
    round_trip.is_reusable &= is_sent
    return outcome


def _with_timeout(operation: Callable[[T], R], argument: T) -> R:
    for _ in range(WAITS - 1):
        try:
            return operation(argument)
        except TimeoutError:
            continue
    return operation(argument)
