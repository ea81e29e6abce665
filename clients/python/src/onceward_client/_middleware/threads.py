"""Keeps a thread that waits for a connection of SQLAlchemy from counting against the limit of Starlette's threads.

Otherwise, all threads may wait for connections whose requests wait for threads. FastAPI needs one more thread to check the
response of a `def` handler, while its session is still open. A receipt holds its connection for long, so the pool runs out
sooner, and requests without a key get stuck in this way too. So AnyIO's limiter has one more token for each thread that waits.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from contextlib import suppress


def replace_waiting_threads() -> None:
    """This holds for the present request: its task, and the tasks and threads that it starts."""
    if "sqlalchemy" not in sys.modules or "anyio" not in sys.modules:
        return
    from anyio import to_thread

    from ..receipts._sqlalchemy import pools

    pools.watch()
    loop, loop_thread, limiter = asyncio.get_running_loop(), threading.get_ident(), to_thread.current_default_thread_limiter()

    def add(tokens: int) -> None:
        limiter.total_tokens += tokens

    def add_from_thread(tokens: int) -> None:
        # A thread may outlive its event loop.
        with suppress(RuntimeError):
            if threading.get_ident() != loop_thread:
                loop.call_soon_threadsafe(add, tokens)

    pools.on_waiting.set(add_from_thread)
