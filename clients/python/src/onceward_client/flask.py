"""Limits and idempotency keys for one view of Flask.

The decorators run after the application's `before_request` functions and after the decorators above them, so the functions in
their options see the authenticated user. These functions get Flask's request.
"""

from __future__ import annotations

import io
import weakref
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial, wraps
from itertools import chain
from typing import TYPE_CHECKING, Any, ParamSpec, Protocol

from flask import Response, current_app, request, signals

from ._attempts import BODY_BYTES_MAX
from ._client import Onceward, blocking_client
from ._middleware.admission import ATTEMPT, WatchedBody, note_exception
from ._middleware.buckets import check_route, stacked
from ._middleware.environ import expose, expose_cost, request_of
from ._middleware.fingerprint import BODY_IS_GONE
from ._middleware.flask_order import watch_order
from ._middleware.flask_teardown import Waiting, can_wait, response_of, watch_requests
from ._middleware.idempotency import KeyHandler
from ._middleware.key_settings import IdempotencyOptions
from ._middleware.limit_headers import merged
from ._middleware.messages import Reply
from ._middleware.options import adapted
from ._middleware.rate_limit import Limiter, LimitOptions
from ._multipart import Body, form_parts, read_up_to

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = ["idempotent", "limit"]

P = ParamSpec("P")

_key_handlers: weakref.WeakSet[KeyHandler] = weakref.WeakSet()


class _Decorator(Protocol):
    """A decorated view keeps its parameters. It returns a `Response`, also if it was a coroutine function."""

    def __call__(self, view: Callable[P, Any], /) -> Callable[P, Response]: ...


def limit(onceward: Onceward, limit: str | Sequence[str] = (), **options: Unpack[LimitOptions]) -> _Decorator:
    """Limits a view. Its rates have buckets of their own, unless `scope` names shared ones."""
    run = blocking_client(onceward)._connections.run
    limiter = Limiter.of(onceward._nodes, _adapted({"limit": limit, **options}))
    check_route(limiter)

    def around(name: str, view: Callable[[], Response]) -> Response:
        environ = request.environ
        if limiter.has_leases:
            expose_cost(environ)
        verdict = run(limiter.admit(request_of(environ), environ.get(ATTEMPT), _route(name)))
        if isinstance(verdict, Reply):
            return response_of(verdict)
        try:
            response = view()
        except BaseException:
            run(verdict.fail())
            raise
        headers = list(response.headers)
        with_limit = merged(response.status_code, headers, verdict.headers)
        if with_limit[: len(headers)] == headers:
            response.headers.extend(with_limit[len(headers) :])
        else:
            response.headers.clear()
            response.headers.extend(with_limit)
        verdict.start(request.method, response.status_code, headers)
        if response.is_streamed and verdict.is_open and not verdict.is_completed_by(b""):
            response.response = WatchedBody(_Encoded(response), verdict, run)
            # Nobody closes a response that an `after_request` function drops.
            weakref.finalize(response.response, lambda: verdict.is_open and onceward._nodes.start(verdict.end()))
        else:
            run(verdict.end())
        return response

    def decorate(view: Callable[P, Any]) -> Callable[P, Response]:
        return stacked(limiter, _decorator(partial(around, getattr(view, "__name__", "")))(view))

    return decorate


def _route(name: str) -> str:
    """The default scope for the function with this name. The methods of a class have the same endpoint."""
    endpoint = request.endpoint or ""
    view_class = getattr(current_app.view_functions.get(endpoint), "view_class", None)
    return f"{endpoint}.{name}" if view_class is not None and hasattr(view_class, name) else endpoint


def idempotent(
    onceward: Onceward, *, account: Callable[[Any], Any], **options: Unpack[IdempotencyOptions]
) -> _Decorator:
    """Runs a view once for each `Idempotency-Key` of an account. Its `Attempt` is `request.environ["onceward.attempt"]`."""
    run = blocking_client(onceward)._connections.run
    given = {"account": account, **options}
    key_handler = KeyHandler.of(onceward._nodes, given, _adapted(given))
    watch_requests()
    if key_handler.database is not None:
        _key_handlers.add(key_handler)
        signals.request_started.connect(_start_sweeps)

    def around(view: Callable[[], Response]) -> Response:
        environ = request.environ
        expose(environ, ATTEMPT, environ.get(ATTEMPT))
        claim = run(key_handler.claim(request_of(environ)))
        if claim is None:
            return view()
        may_wait = can_wait()
        attempt = claim if isinstance(claim, Reply) else run(key_handler.begin(claim, _body(key_handler.max_body_bytes)))
        if isinstance(attempt, Reply):
            return response_of(attempt)
        expose(environ, ATTEMPT, attempt)
        # A retry may come from a client that reads no compressed responses.
        environ["HTTP_ACCEPT_ENCODING"] = "identity"
        with ExitStack() as renewing:
            renewing.enter_context(attempt)
            try:
                response = view()
                body = _capture(response)
                # The rest of a long stream must not run in the transaction of a receipt.
                is_whole = key_handler.database is None or not response.is_streamed or len(body) <= BODY_BYTES_MAX
                waits = run(attempt._end_work(response.status_code)) and is_whole and may_wait
            except BaseException as error:
                if reply := run(key_handler.fail(attempt, error)):
                    return response_of(reply)
                raise
            finish = key_handler.finish(attempt, response.status_code, list(response.headers), body)
            if waits:
                renewing.pop_all()
                attempt._wait_with(response.status_code, list(response.headers), body)
                Waiting(onceward._nodes, attempt, response.status_code, finish)
                return response
            reply = run(finish)
        if reply is None:
            return response
        response.close()
        return response_of(reply)

    return _decorator(around)


def _start_sweeps(_: object, **__: object) -> None:
    """Not before a request: a decorator also runs in commands, and in a server that has yet to fork."""
    for key_handler in list(_key_handlers):
        key_handler.start_sweep()


def _decorator(around: Callable[[Callable[[], Response]], Response]) -> _Decorator:
    def decorate(view: Callable[P, Any]) -> Callable[P, Response]:
        @wraps(view)
        def decorated(*arguments: P.args, **named: P.kwargs) -> Response:
            def respond() -> Response:
                try:
                    result = current_app.ensure_sync(view)(*arguments, **named)
                except Exception as error:
                    note_exception(request.environ)
                    # This gives the response of `abort` or of an error handler, and raises any other error again.
                    result = current_app.handle_user_exception(error)
                return current_app.make_response(result)

            return around(respond)

        watch_order(view)
        return decorated

    return decorate


def _adapted(options: Mapping[str, Any]) -> dict[str, Any]:
    return adapted(options, lambda function: lambda _, *more: current_app.ensure_sync(function)(request, *more))


class _Encoded:
    """The chunks of a response as bytes. Closing it closes the response's own iterable."""

    def __init__(self, response: Response) -> None:
        self._chunks = response.iter_encoded()
        self.close = getattr(response.response, "close", lambda: None)

    def __iter__(self) -> Any:
        return iter(self._chunks)


def _capture(response: Response) -> bytes:
    """Returns the body, or a little more of it than is kept. The response keeps all of it."""
    if not response.is_streamed:
        return response.get_data()
    chunks = _Encoded(response)
    first, rest = bytearray(), iter(chunks)
    while len(first) <= BODY_BYTES_MAX and (chunk := next(rest, None)) is not None:
        first += chunk
    response.response, response.direct_passthrough = chain([bytes(first)], rest), False
    response.call_on_close(chunks.close)
    return bytes(first)


def _body(bytes_max: int) -> Body:
    """Reads the body, and leaves it readable for the view."""
    was_read = "stream" in vars(request)
    if body := read_up_to(request.stream, bytes_max + 1):
        request.stream = io.BytesIO(body)
        return body
    # The body is empty, or it has been read before. If it was kept, `get_data` leaves the stream alone.
    request.stream = io.BytesIO(b" ")
    request.get_data(cache=False)
    was_kept = bool(request.stream.read())
    if body := request.get_data():
        return body
    fields = [*request.form.items(multi=True), *request.files.items(multi=True)]
    # With a length, the core sees that bytes are missing.
    if was_read and not fields and "transfer-encoding" in request.headers and not was_kept:
        raise RuntimeError(BODY_IS_GONE)
    return form_parts(fields, lambda file: (file.filename, file.content_type, file.stream)) or b""
