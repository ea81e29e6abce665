"""Refuses a decorator above `@app.route`. Flask has registered the bare view by then, and never calls the decorator."""

from __future__ import annotations

import inspect
import weakref
from collections.abc import Callable, Hashable
from contextlib import suppress
from typing import Any

from flask import Flask, request, signals

from .callers import variables_of_callers

_BYPASSED = "the view {} would run without its limit or idempotency key: put Onceward's decorators below the one of its route"

_decorated: weakref.WeakSet[Callable[..., Any]] = weakref.WeakSet()


def watch_order(view: Callable[..., Any]) -> None:
    """A decorator doesn't know its application, so only a request for the view tells."""
    # Some callables have no weak references, and an old Flask lacks signals.
    with suppress(TypeError, RuntimeError):
        # Other decorators may stand between this one and the route, so this adds each function that the view wraps.
        _add(inspect.unwrap(view, stop=_add))
        signals.request_started.connect(_check)


def _add(view: Callable[..., Any]) -> None:
    """Under `@`, a function has no name yet. One that has its name may also be registered bare, as in a second application."""
    name = getattr(view, "__name__", "")
    named = [getattr(view, "__globals__", {}).get(name), *variables_of_callers(getattr(view, "__module__", ""), name)]
    if not any(one is view for one in named):
        _decorated.add(view)


def _check(app: Flask, **_: object) -> None:
    view = app.view_functions.get(request.endpoint or "")
    if view is None or not isinstance(view, Hashable) or view not in _decorated:
        return
    # One function may serve two routes, only one of which has the decorator.
    others = (other for other in app.view_functions.values() if other is not view)
    if not any(inspect.unwrap(other, stop=lambda inner: inner is view) is view for other in others):
        raise RuntimeError(_BYPASSED.format(request.endpoint))
    _decorated.discard(view)
