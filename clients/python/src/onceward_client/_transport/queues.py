"""Limits the concurrency of calls that aren't batched. Each kind has its own queue, so completions never wait behind new work."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable

from .._clock import monotonic
from .exchange import Exchange, Outcome
from .failures import Cause, NoResponse

# How many calls of one kind to one URL are in flight at most.
CALLS_MAX = 64
_OF_LEASES = ("/extend", "/settle", "/complete", "/abandon")


class ThreadQueues:
    def __init__(self) -> None:
        self._queues: dict[tuple[str, str], threading.Semaphore] = {}

    def send(self, exchange: Exchange, transmit: Callable[[Exchange], Outcome]) -> Outcome:
        key, since = _queue_key(exchange), monotonic()
        queue = self._queues.get(key) or self._queues.setdefault(key, threading.Semaphore(CALLS_MAX))
        if not queue.acquire(timeout=min(exchange.expires_at - since, threading.TIMEOUT_MAX)):
            return _not_sent(exchange)
        try:
            return transmit(exchange) if _may_send(exchange, since) else _not_sent(exchange)
        finally:
            queue.release()


class TaskQueues:
    def __init__(self) -> None:
        self._queues: dict[tuple[str, str], asyncio.Semaphore] = {}

    async def send(self, exchange: Exchange, transmit: Callable[[Exchange], Awaitable[Outcome]]) -> Outcome:
        key, since = _queue_key(exchange), monotonic()
        queue = self._queues.get(key) or self._queues.setdefault(key, asyncio.Semaphore(CALLS_MAX))
        try:
            await (asyncio.wait_for(queue.acquire(), exchange.expires_at - since) if queue.locked() else queue.acquire())
        except asyncio.TimeoutError:
            return _not_sent(exchange)
        try:
            return await transmit(exchange) if _may_send(exchange, since) else _not_sent(exchange)
        finally:
            queue.release()


def _queue_key(exchange: Exchange) -> tuple[str, str]:
    if exchange.path.endswith("/begin"):
        return exchange.node.name, "waiting begin" if exchange.wait else "begin"
    if exchange.wait:
        return exchange.node.name, "long poll"
    return exchange.node.name, "lease" if exchange.path.endswith(_OF_LEASES) else "other"


def _may_send(exchange: Exchange, since: float) -> bool:
    """Fits the timeout to the time that is left. Returns false if the calls before this one have found the node silent."""
    exchange.timeout = min(exchange.timeout, max(exchange.expires_at - monotonic(), 0.001))
    return exchange.node.timed_out_at <= since


def _not_sent(exchange: Exchange) -> NoResponse:
    return NoResponse(Cause.QUEUE_FULL, f"{exchange.node.name}: the calls before this one got no answer in time", was_sent=False)
