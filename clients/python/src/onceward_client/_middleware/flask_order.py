"""Refuses a decorator above `@app.route`. Flask has registered the bare view by then, and never calls the decorator."""

from __future__ import annotations

import inspect
import weakref
from collections.abc import Callable, Hashable
from contextlib import suppress
from typing import Any

from flask import Flask, request, signals

_BYPASSED = "the view {} would run without its limit or idempotency key: put Onceward's decorators below the one of its route"

_decorated: weakref.WeakSet[Callable[..., Any]] = weakref.WeakSet()


def watch_order(view: Callable[..., Any]) -> None:
    """A decorator doesn't know its application, so only a request for the view tells."""
    # Some callables have no weak references, and an old Flask lacks signals.
    with suppress(TypeError, RuntimeError):
        # Other decorators may stand between this one and the route, so this adds each function that the view wraps.
        _decorated.add(inspect.unwrap(view, stop=_decorated.add))
        signals.request_started.connect(_check)


def _check(app: Flask, **_: object) -> None:
    view = app.view_functions.get(request.endpoint or "")
    if view is None or not isinstance(view, Hashable) or view not in _decorated:
        return
    # One function may serve two routes, only one of which has the decorator.
    others = (other for other in app.view_functions.values() if other is not view)
    if not any(inspect.unwrap(other, stop=lambda inner: inner is view) is view for other in others):
        raise RuntimeError(_BYPASSED.format(request.endpoint))
    _decorated.discard(view)
