"""The default transport for asyncio. It belongs to one event loop."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any, cast

from .exchange import Exchange, Outcome
from .failures import Cause, joined
from .host import Address, Host
from .http1 import RoundTrip
from .pool import Pool
from .timeouts import Timeout, within
from .tls import tls_context

# How often connections that have been idle for too long are closed.
SWEEP_EVERY = 1.0


class _Connection(asyncio.Protocol):
    transport: asyncio.Transport
    _pending: tuple[RoundTrip, asyncio.Future[Outcome], Timeout] | None = None

    def __init__(self, address: Address) -> None:
        self.address = address

    def is_quiet(self) -> bool:
        return not (self.transport.is_closing() or self.transport.get_write_buffer_size())

    def close(self) -> None:
        self.transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    async def send(self, exchange: Exchange, round_trip: RoundTrip, request: bytes) -> Outcome:
        if self.transport.is_closing():
            return round_trip.broken(None)
        loop = asyncio.get_running_loop()
        outcome: asyncio.Future[Outcome] = loop.create_future()
        timeout = exchange.timeout + exchange.wait
        timer = Timeout(loop, timeout, lambda: self._end(exchange.failure(Cause.SILENT)), is_direct=True)
        self._pending = round_trip, outcome, timer
        try:
            self.transport.write(request)
            return await outcome
        finally:
            self._pending = None
            timer.cancel()

    def data_received(self, data: bytes) -> None:
        if self._pending is None:
            # No request is waiting, so these bytes would be read as the response to the next one.
            self.transport.abort()
            return
        round_trip, _, timer = self._pending
        timer.reset()
        if (outcome := round_trip.feed(data)) is not None:
            self._end(outcome)

    def connection_lost(self, error: Exception | None) -> None:
        if self._pending is not None:
            round_trip = self._pending[0]
            self._end((round_trip.feed(b"") if error is None else None) or round_trip.broken(error))

    def _end(self, outcome: Outcome) -> None:
        send, self._pending = self._pending, None
        if send is not None and not send[1].done():
            send[1].set_result(outcome)


class StreamTransport:
    def __init__(self) -> None:
        self.pool: Pool[_Connection] = Pool()
        self._is_sweeping = False

    async def exchange(self, exchange: Exchange) -> Outcome:
        timeout_ms, kept = exchange.begin(), self.pool.take(exchange)
        try:
            connection = kept or await _connect(exchange)
        except OSError as error:
            cause = Cause.SILENT if isinstance(error, TimeoutError) else Cause.UNREACHABLE
            return exchange.failure(cause, error, was_sent=False)
        round_trip = RoundTrip(exchange, kept is not None)
        try:
            outcome = await connection.send(exchange, round_trip, round_trip.request(timeout_ms))
        except BaseException:
            # A task that is collected after its loop was closed gets here, too.
            with suppress(RuntimeError):
                connection.close()
            raise
        self.pool.give_back(connection, exchange, outcome, round_trip.is_reusable and connection.is_quiet())
        if not self._is_sweeping:
            self._sweep()
        return outcome

    def _sweep(self) -> None:
        self._is_sweeping = self.pool.expire()
        if self._is_sweeping:
            asyncio.get_running_loop().call_later(SWEEP_EVERY, self._sweep, context=Context())


async def _connect(exchange: Exchange) -> _Connection:
    host, errors = exchange.node.host, []
    lookup, seconds = host.look_up(exchange.timeout)
    if lookup is not None and seconds > 0:
        with suppress(TimeoutError):
            await within(seconds, partial(_end_of, lookup), is_direct=False)
    for address in host.in_order(lookup, exchange.is_probe):
        try:
            return await within(exchange.timeout, partial(_open, host, address), is_direct=True)
        except OSError as error:
            errors.append(error)
            host.leave(address)
            if isinstance(error, TimeoutError):
                break
    raise joined(errors)


async def _end_of(lookup: Future[Any], _progress: object) -> None:
    await asyncio.wrap_future(lookup)


async def _open(host: Host, address: Address, progress: Callable[[], None]) -> _Connection:
    loop, raw = asyncio.get_running_loop(), socket.socket(address[0], socket.SOCK_STREAM)
    try:
        raw.setblocking(False)
        raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await loop.sock_connect(raw, address[1])
    except BaseException:
        raw.close()
        raise
    progress()
    tls: dict[str, Any] = {"ssl": tls_context(host.ca), "server_hostname": host.tls_name} if host.is_tls else {}
    _, connection = await loop.create_connection(partial(_Connection, address), sock=raw, **tls)
    return connection
