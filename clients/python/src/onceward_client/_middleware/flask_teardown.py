"""Lets a response wait for Flask's `after_request` and teardown functions, which may commit or close the view's session."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterator
from contextlib import closing
from contextvars import copy_context
from functools import cache
from typing import Any

from flask import Response, current_app, g, request, signals

from .._calls import Steps
from .._internals import check_internals
from .._nodes import Nodes
from .attempt import HANDLER_FAILED, Attempt
from .callers import variable_of_caller
from .messages import Reply

_WAITING = "onceward.waiting"
# The environ of a request that a server has sent has a weak reference to its `g` under this name.
_SERVED = "onceward.served"
_DETACHED = (
    "a decorator runs this view in a new app context or a copied request context, so its response can't wait for "
    "Flask's clean-up: put idempotent above that decorator"
)


def watch_requests() -> None:
    """Prepares `can_wait`. A Flask before 2.3 raises `RuntimeError` unless blinker is installed."""
    check_internals("flask")
    signals.request_started.connect(_note_server)


def can_wait() -> bool:
    """Whether a server will ask for the response's body after the clean-up. None will if a test calls the view itself."""
    if _is_called_by_server():
        return True
    # The view may run in another thread, as it does below an `async` decorator.
    served = request.environ.get(_SERVED)
    if served is not None and served() is not _globals():
        raise RuntimeError(_DETACHED)
    return served is not None


def _is_called_by_server() -> bool:
    return variable_of_caller("flask.app", "start_response") is not None


def _note_server(_: object, **__: object) -> None:
    request.environ[_SERVED] = weakref.ref(_globals()) if _is_called_by_server() else None


def _globals() -> object:
    return g._get_current_object()


def response_of(reply: Reply) -> Response:
    response = current_app.response_class(reply.body, reply.status)
    del response.headers["content-type"]
    response.headers.extend(reply.headers)
    return response


class Waiting:
    """Takes the steps of `finish` when the server asks for the first bytes."""

    def __init__(self, nodes: Nodes, attempt: Attempt, status: int, finish: Steps[Reply | None]) -> None:
        self._nodes, self._attempt, self._finish, self._context = nodes, attempt, finish, copy_context()
        self._status, self.has_response = status, False
        request.environ[_WAITING] = self
        signals.request_finished.connect(_take_response)
        signals.request_tearing_down.connect(_check_request)

    def send(self, response: Response, environ: Any, start_response: Any) -> Iterator[bytes]:
        with self._attempt:
            if self._attempt._has_ended:
                reply = None if self.is_failure(response) else HANDLER_FAILED
            else:
                reply = self._context.run(self._nodes.run, self._finish)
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


@cache
def _late(kind: type[Response]) -> Any:
    def call(response: Response, environ: Any, start_response: Any) -> Iterator[bytes]:
        response.__class__ = kind
        waiting: Waiting = environ[_WAITING]
        body = waiting.send(response, environ, start_response)
        # If a teardown function raises, the server never gets the body.
        weakref.finalize(body, waiting.fail, waiting._nodes.start)
        return body

    return type(kind.__name__, (kind,), {"__call__": call})


def _take_response(_: object, response: Any, **__: object) -> None:
    if waiting := request.environ.get(_WAITING):
        waiting.has_response, response.__class__ = True, _late(response.__class__)
        if waiting.is_failure(response):
            waiting.fail(waiting._nodes.run)


def _check_request(_: object, exc: BaseException | None = None, **__: object) -> None:
    if (waiting := request.environ.get(_WAITING)) and (exc or not waiting.has_response):
        waiting.fail(waiting._nodes.run)
