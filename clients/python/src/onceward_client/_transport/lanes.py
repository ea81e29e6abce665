"""The bound on calls that share no batch. Each waits only behind those of its kind, so new work delays no completion."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable

from .._clock import monotonic
from .exchange import Exchange, Outcome
from .failures import Cause, NoAnswer

# How many calls of one kind to one URL are in flight at most.
CALLS_MAX = 64
_OF_LEASES = ("/extend", "/settle", "/complete", "/abandon")


class ThreadLanes:
    def __init__(self) -> None:
        self._lanes: dict[tuple[str, str], threading.Semaphore] = {}

    def send(self, exchange: Exchange, carry: Callable[[Exchange], Outcome]) -> Outcome:
        key, since = _lane(exchange), monotonic()
        lane = self._lanes.get(key) or self._lanes.setdefault(key, threading.Semaphore(CALLS_MAX))
        if not lane.acquire(timeout=min(exchange.expires_at - since, threading.TIMEOUT_MAX)):
            return _not_sent(exchange)
        try:
            return carry(exchange) if _goes_on(exchange, since) else _not_sent(exchange)
        finally:
            lane.release()


class TaskLanes:
    def __init__(self) -> None:
        self._lanes: dict[tuple[str, str], asyncio.Semaphore] = {}

    async def send(self, exchange: Exchange, carry: Callable[[Exchange], Awaitable[Outcome]]) -> Outcome:
        key, since = _lane(exchange), monotonic()
        lane = self._lanes.get(key) or self._lanes.setdefault(key, asyncio.Semaphore(CALLS_MAX))
        try:
            await (asyncio.wait_for(lane.acquire(), exchange.expires_at - since) if lane.locked() else lane.acquire())
        except asyncio.TimeoutError:
            return _not_sent(exchange)
        try:
            return await carry(exchange) if _goes_on(exchange, since) else _not_sent(exchange)
        finally:
            lane.release()


def _lane(exchange: Exchange) -> tuple[str, str]:
    if exchange.path.endswith("/begin"):
        return exchange.node.name, "waiting begin" if exchange.wait else "begin"
    return exchange.node.name, "lease" if exchange.path.endswith(_OF_LEASES) else "other"


def _goes_on(exchange: Exchange, since: float) -> bool:
    """Fits the timeout to the time that is left. Returns false if the calls before this one have found the node silent."""
    exchange.timeout = min(exchange.timeout, max(exchange.expires_at - monotonic(), 0.001))
    return exchange.node.timed_out_at <= since


def _not_sent(exchange: Exchange) -> NoAnswer:
    return NoAnswer(Cause.QUEUE_FULL, f"{exchange.node.name}: the calls before this one got no answer in time", was_sent=False)
