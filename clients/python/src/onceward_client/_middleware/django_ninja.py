"""Runs a decorator's steps around an operation of Django Ninja.

A decorator below the route's sees the authenticated user, but only the view's result. One that `decorate_view` applies sees the
response, but runs before the authentication. So the steps begin in the first, pause for the view, and end in the second.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from typing import Any

from django.http import HttpRequest, HttpResponseBase

from .._calls import Steps, Work
from .admission import note_exception

View = Callable[..., Any]

# The request has a dictionary under this name, with the paused steps of each `Operation` that is running.
_PAUSED = "_onceward_paused"
_PAUSE = Work(lambda: None)


def pause() -> Steps[HttpResponseBase]:
    """The steps that stand for the view."""
    response: HttpResponseBase = yield _PAUSE
    return response


class Operation:
    """One decorator of one view, in case Ninja registers that view."""

    def __init__(self, run: Callable[[HttpRequest, Steps[Any]], Any], is_async: bool) -> None:
        self._run, self._is_async, self._is_attached = run, is_async, False

    def attach(self, view: View, wrapper: View) -> None:
        if "ninja" not in sys.modules:
            return
        from ninja.decorators import decorate_view

        # Ninja would look for the names in annotations in the wrapper's module.
        with suppress(Exception):
            vars(wrapper)["__signature__"] = inspect.signature(view, eval_str=True)
        # What Ninja adds to a list of the wrapper must not reach the view, from which `wraps` has taken it.
        vars(wrapper).update({name: list(value) for name, value in vars(wrapper).items() if type(value) is list})
        decorate_view(partial(self._decorate, getattr(view, "__name__", "the view")))(wrapper)
        self._is_attached = True

    def is_running(self, request: Any) -> bool:
        return self in vars(request).get(_PAUSED, ())

    def begin(self, request: HttpRequest, steps: Steps[HttpResponseBase], view: Callable[[], Any]) -> Steps[Any]:
        """Returns the view's result, or a response if the steps end without the view."""
        if (response := (yield from _advance(steps, steps.send, None))) is not None:
            return response
        vars(request)[_PAUSED][self] = steps
        try:
            return (yield Work(view))
        except Exception:
            note_exception(vars(request))
            raise

    def _decorate(self, name: str, operation: View) -> View:
        if not self._is_attached:
            raise TypeError(f"Ninja has registered {name} without this decorator: put it below the one of the route")

        def run(request: HttpRequest, *arguments: Any, **named: Any) -> Any:
            return self._run(request, self._end(request, partial(operation, request, *arguments, **named)))

        async def run_async(request: HttpRequest, *arguments: Any, **named: Any) -> Any:
            return await run(request, *arguments, **named)

        return wraps(operation)(run_async if self._is_async else run)

    def _end(self, request: HttpRequest, operation: Callable[[], Any]) -> Steps[Any]:
        paused = vars(request).setdefault(_PAUSED, {})
        paused[self] = None
        try:
            response = yield Work(operation)
        except BaseException as error:
            if (steps := paused.pop(self)) is None:
                raise
            return (yield from _advance(steps, steps.throw, error))
        return response if (steps := paused.pop(self)) is None else (yield from _advance(steps, steps.send, response))


def _advance(steps: Steps[HttpResponseBase], go: Callable[[Any], Any], value: Any) -> Steps[HttpResponseBase | None]:
    """Like `yield from`, but returns `None` at the pause."""
    while True:
        try:
            step = go(value)
        except StopIteration as end:
            response: HttpResponseBase = end.value
            return response
        if step is _PAUSE:
            return None
        try:
            go, value = steps.send, (yield step)
        except BaseException as error:
            go, value = steps.throw, error
