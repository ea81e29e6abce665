"""Tells WSGI middleware the status of Flask's view, which an `after_request` function may replace if its commit fails."""

from __future__ import annotations

from typing import Any

from flask import after_this_request, request, signals

from .admission import ATTEMPT
from .environ import VIEW_STATUS


def watch_views() -> None:
    """A Flask before 2.3 raises `RuntimeError` unless blinker is installed."""
    signals.request_started.connect(_watch)


def _watch(_: object, **__: object) -> None:
    if request.environ.get(ATTEMPT):
        # It runs before the application's functions.
        after_this_request(_note_status)


def _note_status(response: Any) -> Any:
    request.environ[VIEW_STATUS] = response.status_code
    return response
