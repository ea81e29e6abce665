"""The default wire for asyncio. It belongs to one event loop."""

from __future__ import annotations

import asyncio
import socket
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from ssl import SSLContext
from time import monotonic
from typing import Any, cast

from .exchange import Exchange, Outcome
from .failures import Cause, NoAnswer, joined
from .http1 import IDLE_MAX, KEPT_MAX, Conversation
from .listening import Patience, within
from .node import Node

Addresses = list[tuple[socket.AddressFamily, Any]]


class _Connection(asyncio.Protocol):
    transport: asyncio.Transport
    used_at = 0.0
    _talk: tuple[Conversation, asyncio.Future[Outcome], Patience] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    async def talk(self, exchange: Exchange, conversation: Conversation, request: bytes) -> Outcome:
        if self.transport.is_closing():
            return conversation.broken(None)
        loop = asyncio.get_running_loop()
        outcome: asyncio.Future[Outcome] = loop.create_future()
        timeout = exchange.timeout + exchange.wait
        patience = Patience(loop, timeout, lambda: self._end(exchange.failure(Cause.SILENT)), is_direct=True)
        self._talk = conversation, outcome, patience
        try:
            self.transport.write(request)
            return await outcome
        finally:
            self._talk = None
            patience.cancel()

    def data_received(self, data: bytes) -> None:
        if self._talk is None:
            # Nobody has asked for these bytes, so they must not become the next answer.
            self.transport.abort()
            return
        conversation, _, patience = self._talk
        patience.renew()
        if (outcome := conversation.feed(data)) is not None:
            self._end(outcome)

    def connection_lost(self, error: Exception | None) -> None:
        if self._talk is not None:
            conversation = self._talk[0]
            self._end((conversation.feed(b"") if error is None else None) or conversation.broken(error))

    def _end(self, outcome: Outcome) -> None:
        talk, self._talk = self._talk, None
        if talk is not None and not talk[1].done():
            talk[1].set_result(outcome)


class StreamWire:
    def __init__(self, tls: Callable[[], SSLContext]) -> None:
        self._tls = tls
        self._idle: defaultdict[Node, list[_Connection]] = defaultdict(list)
        self._lookups: dict[Node, asyncio.Future[Addresses]] = {}

    async def exchange(self, exchange: Exchange) -> Outcome:
        timeout_ms, idle = exchange.begin(), self._idle[exchange.node]
        kept = _take(idle)
        try:
            connection = kept or await self._connect(exchange.node, exchange.timeout)
        except OSError as error:
            cause = Cause.SILENT if isinstance(error, TimeoutError) else Cause.UNREACHABLE
            return exchange.failure(cause, error, was_sent=False)
        conversation, transport = Conversation(exchange, kept is not None), connection.transport
        try:
            outcome = await connection.talk(exchange, conversation, conversation.request(timeout_ms))
        except BaseException:
            # A task that is collected after its loop was closed gets here, too.
            with suppress(RuntimeError):
                transport.abort()
            raise
        is_reusable = conversation.is_reusable and not (transport.is_closing() or transport.get_write_buffer_size())
        if isinstance(outcome, NoAnswer):
            # The node's other connections have probably met the same fate.
            transport.abort()
            _close_all(idle)
        elif is_reusable and len(idle) < KEPT_MAX:
            connection.used_at = monotonic()
            idle.append(connection)
        else:
            transport.abort()
        return outcome

    async def _connect(self, node: Node, timeout: float) -> _Connection:
        try:
            addresses = node.addresses(socket.AI_NUMERICHOST)
        except socket.gaierror:
            addresses = await within(timeout, lambda _: self._look_up(node), is_direct=False)
        errors: list[OSError] = []
        for family, address in addresses:
            try:
                return await within(timeout, partial(self._open, node, family, address), is_direct=True)
            except OSError as error:
                errors.append(error)
        raise joined(errors)

    async def _look_up(self, node: Node) -> Addresses:
        """Uses a thread of its own, because the loop's executor may be full of the application's work."""
        if node not in self._lookups or self._lookups[node].done():
            executor = ThreadPoolExecutor(1, "onceward")
            self._lookups[node] = asyncio.wrap_future(executor.submit(node.addresses))
            executor.shutdown(wait=False)
        return await asyncio.shield(self._lookups[node])

    async def _open(self, node: Node, family: socket.AddressFamily, address: Any, progress: Callable[[], None]) -> _Connection:
        loop, raw = asyncio.get_running_loop(), socket.socket(family, socket.SOCK_STREAM)
        try:
            raw.setblocking(False)
            raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await loop.sock_connect(raw, address)
        except BaseException:
            raw.close()
            raise
        node.address = address
        progress()
        tls: dict[str, Any] = {"ssl": self._tls(), "server_hostname": node.host} if node.is_tls else {}
        _, connection = await loop.create_connection(_Connection, sock=raw, **tls)
        return connection

    def close(self) -> None:
        for idle in self._idle.values():
            _close_all(idle)


def _take(idle: list[_Connection]) -> _Connection | None:
    """Returns the connection that was used last, so that those which a burst has left behind grow old and are closed."""
    while idle and monotonic() - idle[0].used_at > IDLE_MAX:
        idle.pop(0).transport.abort()
    while idle:
        connection = idle.pop()
        if not connection.transport.is_closing():
            return connection
    return None


def _close_all(idle: list[_Connection]) -> None:
    while idle:
        idle.pop().transport.abort()
