"""The `atomic` blocks of the present thread, and whether the application or Django has opened them."""

from __future__ import annotations

import inspect
from contextlib import suppress
from functools import cache
from traceback import walk_stack
from types import FrameType
from typing import Any

from django.db import connections, transaction
from django.db.backends.dummy.base import DatabaseWrapper
from django.http import HttpRequest
from django.urls import ResolverMatch

from .._libraries import unsupported

_PROBE = "onceward_probe"


def is_in_block(alias: str) -> bool:
    try:
        transaction.get_rollback(alias)
    except transaction.TransactionManagementError:
        return False
    return True


def is_to_commit(alias: str) -> bool:
    """Whether a block is open, and not marked for a rollback. Those of Django's `TestCase` don't count."""
    if not is_in_block(alias) or transaction.get_rollback(alias):
        return False
    try:
        # Django allows a durable block only in a test's own. This one runs no statement.
        with transaction.atomic(alias, savepoint=False, durable=True):
            return False
    except RuntimeError:
        return True


class _Blocks(list[Any]):
    """It replaces a connection's list of open blocks, to which `Atomic.__enter__` appends each."""

    def append(self, block: Any) -> None:
        frames = (frame for frame, _ in walk_stack(inspect.currentframe()) if frame.f_code is not _Blocks.append.__code__)
        opener = next(frame for frame in frames if _module_of(frame) != "django.db.transaction")
        block._onceward_is_own = not (_module_of(opener).startswith("django.") or _is_of_setting(opener))
        super().append(block)


def watch_blocks(connection: Any) -> int:
    """Returns how many blocks are open."""
    connection.atomic_blocks = _Blocks(connection.atomic_blocks)
    return len(connection.atomic_blocks)


def is_in_own_block(connection: Any, depth: int) -> bool:
    """Whether the application has opened the block at this depth. Django opens those of `get_or_create`, for example."""
    blocks = connection.atomic_blocks[depth:]
    return bool(blocks) and getattr(blocks[0], "_onceward_is_own", False)


def _is_of_setting(opener: FrameType) -> bool:
    """For `ATOMIC_REQUESTS`, Django decorates the view of the URL. The application's decorators are part of that view."""
    if _module_of(opener) != "contextlib":
        return False
    request = next(iter(opener.f_locals.get("args", ())), None)
    match = getattr(request, "resolver_match", None) if isinstance(request, HttpRequest) else None
    return match is not None and inspect.unwrap(opener.f_locals["func"], stop=lambda inner: inner is match.func) is match.func


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))


@cache
def check_blocks() -> None:
    """Raises `RuntimeError` if `is_in_own_block` errs. Its blocks are inner ones without savepoints, which run no statement."""
    connection = connections[_PROBE] = DatabaseWrapper({}, _PROBE)
    connection.in_atomic_block, found = True, []

    def view(_: object) -> None:
        found.append(is_in_own_block(connection, 0))

    with suppress(Exception):
        watch_blocks(connection)
        block, request = transaction.atomic(_PROBE, savepoint=False), HttpRequest()
        with block:
            view(request)
        block(view)(request)
        request.resolver_match = ResolverMatch(view, (), {})
        block(view)(request)
    del connections[_PROBE]
    if found != [True, True, False]:
        raise unsupported("Django", "tell who has opened atomic blocks")
