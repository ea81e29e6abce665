"""Lets a stream on an event loop set its cost after its client has hung up.

Clients such as OpenAI's hang up at the last event, and the framework then cancels the code that follows it. So while the cost is
missing, a stream learns of the hang-up a moment later.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing

from .._clock import monotonic
from .admission import Admission
from .asgi_messages import Message, Receive

# How long a stream may go on without its client, and how often its cost is looked at meanwhile.
GRACE = 1.0
POLL = 0.005
# The event loop closes a generator that another one has dropped within two of its turns. This allows for five nested ones.
CLOSING_TURNS = 10


async def _wait_for_cost(admission: Admission, until: float, has_ended: Callable[[], bool] = lambda: False) -> None:
    while admission.lacks_cost and monotonic() < until and not has_ended():  # noqa: ASYNC110
        await asyncio.sleep(POLL)


def with_late_disconnect(receive: Receive, admission: Admission) -> Receive:
    disconnect: tuple[Message, float] | None = None

    async def receive_late() -> Message:
        nonlocal disconnect
        # The message is kept, because `Request.is_disconnected` cancels a call that waits.
        if disconnect is None:
            message = await receive()
            if message["type"] != "http.disconnect":
                return message
            disconnect, admission.has_left = (message, monotonic() + GRACE), True
        await _wait_for_cost(admission, disconnect[1])
        return disconnect[0]

    return receive_late


async def wait_for_clean_up(admission: Admission) -> None:
    """For a stream that has stopped early. The clean-up of its generator may set the cost.

    An asynchronous generator that Django or another generator has dropped is closed by the event loop, a moment later.
    """
    if admission.lacks_cost:
        for _ in range(CLOSING_TURNS):
            await asyncio.sleep(0)
        if admission.has_left:
            await _wait_for_cost(admission, monotonic() + GRACE)


async def with_late_cancellation(chunks: AsyncGenerator[bytes, None], admission: Admission) -> AsyncIterator[bytes]:
    """For Django, which cancels the task of a response. Another task reads the chunks."""
    queue: asyncio.Queue[bytes | None] = asyncio.Queue()
    wanted, has_left = asyncio.Semaphore(0), False

    async def read() -> None:
        async with aclosing(chunks):
            async for chunk in chunks:
                if has_left:
                    await asyncio.sleep(0)
                else:
                    queue.put_nowait(chunk)
                    await wanted.acquire()

    reading = asyncio.create_task(read())
    reading.add_done_callback(lambda _: queue.put_nowait(None))
    try:
        while (chunk := await queue.get()) is not None:
            yield chunk
            wanted.release()
        await reading
    finally:
        has_left = True
        wanted.release()
        try:
            await _wait_for_cost(admission, monotonic() + GRACE, reading.done)
        finally:
            if reading.cancel():
                await asyncio.wait([reading])
