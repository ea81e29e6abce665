"""Requests that are repeated until there is an answer that stays.

Calls are generators of steps. Drivers take the steps: one blocks its thread, the other one is for asyncio.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import random
import time
from collections.abc import Awaitable, Callable, Generator
from dataclasses import dataclass
from email.utils import mktime_tz, parsedate_tz
from typing import Any, TypeVar, Union

import httpx

from ._clock import monotonic
from ._transport.exchange import SHED, Response, Exchange

# The pause before the n-th repetition is random, up to FIRST * 2 ** n and never above LONGEST.
FIRST_PAUSE = 0.1
LONGEST_PAUSE = 30.0

T = TypeVar("T")
A = TypeVar("A", httpx.Response, Response)


class Unavailable(Exception):
    """There was no definite answer before the deadline. The call may have taken effect."""


@dataclass(frozen=True)
class Pause:
    seconds: float


@dataclass(frozen=True)
class Work:
    """What the caller has to do. The step returns its result."""

    run: Callable[[], Any]


Step = Union[Exchange, Pause, Work]
Steps = Generator[Step, Any, T]


def take(steps: Steps[T], send: Callable[[Exchange], Any] | None = None, sleep: Callable[[float], None] | None = None) -> T:
    """Takes all steps, and blocks the thread meanwhile."""
    go: Callable[[Any], Step] = steps.send
    result: Any = None
    while True:
        try:
            step = go(result)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        try:
            go = steps.send
            if isinstance(step, Exchange):
                result = send(step)
            elif isinstance(step, Pause):
                result = (sleep or time.sleep)(step.seconds)
            else:
                result = step.run()
        except BaseException as error:
            go, result = steps.throw, error


async def take_async(steps: Steps[T], send: Callable[[Exchange], Awaitable[Any]] | None = None) -> T:
    """Takes all steps. Others of the event loop go on meanwhile."""
    go: Callable[[Any], Step] = steps.send
    result: Any = None
    while True:
        try:
            step = go(result)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        try:
            go = steps.send
            if isinstance(step, Exchange):
                result = await send(step)
            elif isinstance(step, Pause):
                result = await asyncio.sleep(step.seconds)
            else:
                result = step.run()
                if inspect.isawaitable(result):
                    result = await result
        except BaseException as error:
            go, result = steps.throw, error


def repeat(
    send: Callable[[int, float], Steps[A]],
    is_final: Callable[[A], bool],
    deadline: float,
    servers: int = 1,
    longest_pause: float = LONGEST_PAUSE,
    is_urgent: bool = False,
) -> Steps[A]:
    """Calls `send` with the number of the try and the seconds that are left, until an answer is final.

    Each of the `servers` is tried once before the first pause: one that fails says nothing about the next. If an urgent call
    is shed, it waits no longer than `longest_pause`, whatever `Retry-After` says.
    """
    end = monotonic() + deadline
    tries = 0
    while True:
        wait, longest_wait = 0.0, math.inf
        try:
            answer = yield from send(tries, max(end - monotonic(), 0.001))
            if is_final(answer):
                return answer
            if is_urgent and answer.status_code in (*SHED, 503):
                longest_wait = longest_pause
            wait = min(retry_after(answer), longest_wait / 2)
            told = f"{answer.url}: status {answer.status_code}"
        except Unavailable as error:
            told = str(error)
        pauses = tries + 1 - servers
        # Clients that were told the same time don't come back at the same moment.
        wait += random.uniform(0, max(wait, min(longest_pause, FIRST_PAUSE * 2 ** min(pauses, 32))))
        wait = 0.0 if pauses < 0 else min(wait, longest_wait)
        if monotonic() + wait >= end:
            raise Unavailable(told)
        yield Pause(wait)
        tries += 1


def retry_after(answer: httpx.Response | Response) -> float:
    """The seconds that an answer asks to wait. 0 if it doesn't say."""
    value = answer.headers.get("retry-after", "0")
    try:
        date = parsedate_tz(value)
        return min(max(0.0, float(value) if date is None else mktime_tz(date) - time.time()), 1e9)
    except (ValueError, OverflowError):
        return 0.0


def problem_of(answer: httpx.Response | Response) -> dict[str, Any]:
    """The body of an answer if it is a JSON object, and otherwise an empty one."""
    try:
        problem = answer.json()
    except ValueError:
        return {}
    return problem if isinstance(problem, dict) else {}
