"""Lets a response wait for Flask's `after_request` and teardown functions, which may commit or close the view's session."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterator
from contextlib import closing
from contextvars import copy_context
from functools import partial
from typing import Any

from flask import Response, current_app, g, request, signals

from .._calls import Steps
from .._nodes import Nodes
from .attempt import HANDLER_FAILED, Attempt
from .messages import Reply

_WAITING = "onceward.waiting"
# The environ of a request that Flask dispatches has the same marker under this name as its `g`.
_DISPATCHED = "onceward.dispatched"
_DETACHED = (
    "a decorator runs this view in a new app context or a copied request context, so its response can't wait for "
    "Flask's clean-up: put idempotent above that decorator"
)


def watch_requests() -> None:
    """Prepares `can_wait`. A Flask before 2.3 raises `RuntimeError` unless blinker is installed."""
    signals.request_started.connect(_note_dispatch)


def can_wait() -> bool:
    """Whether Flask will clean up after the view. It won't if a test calls the view itself."""
    marker = request.environ.get(_DISPATCHED)
    if marker is not None and marker is not g.get(_DISPATCHED):
        raise RuntimeError(_DETACHED)
    return marker is not None


def _note_dispatch(_: object, **__: object) -> None:
    request.environ[_DISPATCHED] = g.setdefault(_DISPATCHED, object())


def response_of(reply: Reply) -> Response:
    response = current_app.response_class(reply.body, reply.status)
    del response.headers["content-type"]
    response.headers.extend(reply.headers)
    return response


class Waiting:
    """Takes the steps of `finish` when the server asks for the first bytes."""

    def __init__(self, nodes: Nodes, attempt: Attempt, status: int, finish: Steps[Reply | None]) -> None:
        self._nodes, self._attempt, self._finish, self._context = nodes, attempt, finish, copy_context()
        self._status, self.has_response, self.is_served = status, False, False
        request.environ[_WAITING] = self
        signals.request_tearing_down.connect(_check_request)
        # No hook but this method comes after all `after_request` functions, and can replace their response.
        app: Any = current_app
        if not hasattr(app, "_onceward_waits"):
            app.process_response, app._onceward_waits = partial(_process_response, app.process_response), True

    def finish(self) -> Reply | None:
        with self._attempt:
            reply: Reply | None = self._context.run(self._nodes.run, self._finish)
            return reply

    def send(self, response: Response, environ: Any, start_response: Any) -> Iterator[bytes]:
        if self._attempt._has_ended:
            self._attempt._stop_renewing()
            reply = None if self.is_failure(response) else HANDLER_FAILED
        else:
            reply = self.finish()
        if reply is not None:
            with closing(response):
                cors = [header for header in response.headers if header[0].lower().startswith("access-control-")]
            response = self._context.run(response_of, reply)
            response.headers.extend(cors)
        yield from response(environ, start_response)

    def is_failure(self, response: Response) -> bool:
        """Whether an error has replaced the view's response."""
        return response.status_code >= (400 if self._status < 400 else 500)

    def fail(self, take: Callable[[Steps[Any]], object]) -> None:
        if not self._attempt._has_ended:
            with self._attempt:
                take(self._attempt._fail(None))


class _Late(Response):
    """Stands for a response, and starts it only when the server asks for the first bytes. That comes after the teardown."""

    __slots__ = ("_late",)

    def __init__(self, response: Response, waiting: Waiting) -> None:
        # Receivers of `request_finished` read and change the one through the other.
        self.__dict__ = vars(response)
        self._late = response, waiting

    def __call__(self, environ: Any, start_response: Any) -> Iterator[bytes]:
        response, waiting = self._late
        body, waiting.is_served = waiting.send(response, environ, start_response), True
        # If a teardown function raises, the server never gets the body.
        weakref.finalize(body, waiting.fail, waiting._nodes.start)
        return body


def _process_response(process: Callable[..., Response], *arguments: Any, **named: Any) -> Response:
    response = process(*arguments, **named)
    if (waiting := request.environ.get(_WAITING)) is None:
        return response
    waiting.has_response = True
    if waiting.is_failure(response):
        waiting.fail(waiting._nodes.run)
    return _Late(response, waiting)


def _check_request(_: object, exc: BaseException | None = None, **__: object) -> None:
    if (waiting := request.environ.get(_WAITING)) is None:
        return
    if exc or not waiting.has_response:
        waiting.fail(waiting._nodes.run)
    elif not (waiting.is_served or waiting._attempt._has_ended):
        # A test has dispatched the request itself, so no server will ask for the body.
        waiting.finish()
