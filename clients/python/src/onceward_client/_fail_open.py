"""The client's option `on_fail_open`, which reports each request that passes a limit unchecked."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from ._calls import Steps, Work
from ._log import log

#: Gets the policies and rates that were not checked.
OnFailOpen = Callable[[list[str]], object]


def checked_hook(hook: OnFailOpen | None, is_async: bool) -> OnFailOpen | None:
    """Otherwise a mistake would show only during an outage."""
    if hook is None:
        return None
    if inspect.iscoroutinefunction(hook) and not is_async:
        raise TypeError("on_fail_open must be a plain function, because only AsyncOnceward can await a coroutine function")
    try:
        # Some built-in functions have no signature.
        with suppress(ValueError):
            inspect.signature(hook, follow_wrapped=False).bind([])
    except TypeError:
        raise TypeError(f"on_fail_open must be a function with one argument, like lambda limits: …, not {hook!r}") from None
    return hook


def report_fail_open(hook: OnFailOpen, limits: list[str]) -> Steps[None]:
    try:
        yield Work(partial(hook, limits))
    except Exception:
        log.exception("on_fail_open has failed, and the request passes all the same")
