"""Tells an application's `atomic` blocks from those that Django opens, as in `get_or_create` or for `ATOMIC_REQUESTS`."""

from __future__ import annotations

import inspect
from traceback import walk_stack
from types import FrameType
from typing import Any

from django.http import HttpRequest


def watch_blocks(connection: Any) -> None:
    connection.atomic_blocks = _Blocks(connection.atomic_blocks)


def is_own(block: object) -> bool:
    return getattr(block, "_onceward_is_own", False)


class _Blocks(list[Any]):
    """A connection's open blocks. `Atomic.__enter__` appends each."""

    def append(self, block: Any) -> None:
        frames = (frame for frame, _ in walk_stack(inspect.currentframe()))
        opener = next(frame for frame in frames if _module_of(frame) not in (__name__, "django.db.transaction"))
        block._onceward_is_own = not (_module_of(opener).startswith("django.") or _is_of_setting(opener))
        super().append(block)


def _is_of_setting(opener: FrameType) -> bool:
    """For `ATOMIC_REQUESTS`, Django decorates the view of the URL. The application's decorators are part of that view."""
    if _module_of(opener) != "contextlib":
        return False
    request = next(iter(opener.f_locals.get("args", ())), None)
    match = getattr(request, "resolver_match", None) if isinstance(request, HttpRequest) else None
    return match is not None and inspect.unwrap(opener.f_locals["func"], stop=lambda inner: inner is match.func) is match.func


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))
