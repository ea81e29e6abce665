"""The default wire for callers that block their thread or greenlet."""

from __future__ import annotations

import socket
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from ssl import SSLContext, SSLError
from time import monotonic
from typing import TypeVar

from .exchange import Exchange, Outcome
from .failures import Cause, NoAnswer, joined
from .http1 import IDLE_MAX, KEPT_MAX, Conversation
from .node import Node

T = TypeVar("T")
R = TypeVar("R")

# A timeout is spent in this many waits. A pause of the process, or of gevent's loop, uses up only one of them.
WAITS = 4
READ_BYTES = 64 << 10


class SocketWire:
    def __init__(self, tls: Callable[[], SSLContext]) -> None:
        self._tls = tls
        # Each connection has the time of its last use. Threads need no lock for the ends of a deque.
        self._idle: defaultdict[Node, deque[tuple[socket.socket, float]]] = defaultdict(deque)

    def exchange(self, exchange: Exchange) -> Outcome:
        timeout_ms, idle = exchange.begin(), self._idle[exchange.node]
        kept = _take(idle)
        try:
            connection = kept or self._connect(exchange.node, exchange.timeout)
        except OSError as error:
            cause = Cause.SILENT if isinstance(error, TimeoutError) else Cause.UNREACHABLE
            return exchange.failure(cause, error, was_sent=False)
        conversation = Conversation(exchange, kept is not None)
        try:
            outcome = _talk(connection, conversation, conversation.request(timeout_ms), exchange.timeout + exchange.wait)
        except TimeoutError:
            outcome = exchange.failure(Cause.SILENT)
        except OSError as error:
            outcome = conversation.broken(error)
        except BaseException:
            connection.close()
            raise
        if isinstance(outcome, NoAnswer):
            # The node's other connections have probably met the same fate.
            connection.close()
            _close_all(idle)
        elif conversation.is_reusable and len(idle) < KEPT_MAX:
            idle.append((connection, monotonic()))
        else:
            connection.close()
        return outcome

    def _connect(self, node: Node, timeout: float) -> socket.socket:
        errors: list[OSError] = []
        for family, address in node.addresses():
            connection = None
            try:
                connection = socket.socket(family, socket.SOCK_STREAM)
                connection.settimeout(timeout)
                connection.connect(address)
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                node.address = address
                return self._tls().wrap_socket(connection, server_hostname=node.host) if node.is_tls else connection
            except OSError as error:
                errors.append(error)
                if connection is not None:
                    connection.close()
        raise joined(errors)

    def close(self) -> None:
        for idle in list(self._idle.values()):
            _close_all(idle)


def _talk(connection: socket.socket, conversation: Conversation, request: bytes, timeout: float) -> Outcome:
    if connection.gettimeout() != timeout / WAITS:
        connection.settimeout(timeout / WAITS)
    is_sent = True
    try:
        while request:
            request = request[_patiently(connection.send, request) :]
    except (ConnectionError, SSLError):
        # A node may refuse a large body before it has read it, and its answer tells why.
        is_sent = False
    while (outcome := conversation.feed(_patiently(connection.recv, READ_BYTES))) is None:
        pass
    conversation.is_reusable &= is_sent
    return outcome


def _patiently(operation: Callable[[T], R], argument: T) -> R:
    for _ in range(WAITS - 1):
        try:
            return operation(argument)
        except TimeoutError:
            continue
    return operation(argument)


def _take(idle: deque[tuple[socket.socket, float]]) -> socket.socket | None:
    """Returns the connection that was used last, so that those which a burst has left behind grow old and are closed."""
    try:
        while monotonic() - idle[0][1] > IDLE_MAX:
            idle.popleft()[0].close()
        return idle.pop()[0]
    except IndexError:
        return None


def _close_all(idle: deque[tuple[socket.socket, float]]) -> None:
    with suppress(IndexError):
        while True:
            idle.pop()[0].close()
