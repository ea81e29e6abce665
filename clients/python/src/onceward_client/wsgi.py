"""Limits and idempotency keys as WSGI middleware, for Flask and others."""

from __future__ import annotations

import io
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from http.client import responses
from typing import TYPE_CHECKING, Any

from ._attempts import BODY_BYTES_MAX
from ._client import Onceward, blocking_client
from ._libraries import is_instance
from ._middleware.admission import ATTEMPT, WatchedBody
from ._middleware.attempt import Attempt
from ._middleware.buckets import check_middleware, check_resets
from ._middleware.cors import Layer, layers
from ._middleware.environ import VIEW_STATUS, expose, expose_cost, request_of
from ._middleware.idempotency import KeyHandler
from ._middleware.key_settings import IdempotencyOptions
from ._middleware.limit_headers import merged
from ._middleware.messages import Headers, Reply, Request
from ._middleware.options import adapted, blocking
from ._middleware.rate_limit import Limiter, LimitOptions
from ._multipart import read_up_to

if TYPE_CHECKING:
    from _typeshed.wsgi import StartResponse, WSGIApplication, WSGIEnvironment
    from typing_extensions import Unpack

__all__ = ["Idempotency", "RateLimit"]


class RateLimit:
    """Sends 429 to requests over a limit, and adds the `RateLimit` headers to all responses.

    With `reserve`, the `Cost` of a request is `environ["onceward.cost"]`.
    """

    def __init__(
        self, app: WSGIApplication, onceward: Onceward, limit: str | Sequence[str] = (), **options: Unpack[LimitOptions]
    ) -> None:
        self.app = app
        self._run = blocking_client(onceward)._connections.run
        self._limiter = Limiter.of(onceward._nodes, adapted({"limit": limit, **options}, blocking), _cors_layer(app))
        check_resets(self._limiter)
        check_middleware(self._limiter, app)

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        if self._limiter.has_leases:
            expose_cost(environ)
        verdict = self._run(self._limiter.admit(request_of(environ), environ.get(ATTEMPT)))
        if isinstance(verdict, Reply):
            return _send_reply(start_response, verdict)

        def start_with_headers(status: str, headers: Headers, exc_info: Any = None) -> Callable[[bytes], object]:
            write = start_response(status, merged(int(status[:3]), headers, verdict.headers), exc_info)
            if not verdict.is_open:
                return write
            verdict.start(environ["REQUEST_METHOD"], int(status[:3]), headers)

            def write_watched(chunk: bytes) -> object:
                if verdict.is_completed_by(chunk):
                    self._run(verdict.end())
                return write(chunk)

            return write_watched

        if not verdict.is_open:
            return self.app(environ, start_with_headers)
        try:
            body = self.app(environ, start_with_headers)
        except BaseException:
            self._run(verdict.fail())
            raise
        return WatchedBody(body, verdict, self._run) if verdict.is_open else body


class Idempotency:
    """Runs the handler once for each `Idempotency-Key` of an account. Its `Attempt` is `environ["onceward.attempt"]`."""

    def __init__(
        self,
        app: WSGIApplication,
        onceward: Onceward,
        *,
        account: Callable[[Request], Any],
        **options: Unpack[IdempotencyOptions],
    ) -> None:
        self.app = app
        self._run = blocking_client(onceward)._connections.run
        given = {"account": account, **options}
        self._key_handler = KeyHandler.of(onceward._nodes, given, adapted(given, blocking), _cors_layer(app))
        if "flask" in sys.modules:
            from ._middleware.flask_status import watch_views

            watch_views()

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        self._key_handler.start_sweep()
        expose(environ, ATTEMPT, environ.get(ATTEMPT))
        claim = self._run(self._key_handler.claim(request_of(environ)))
        if claim is None:
            return self.app(environ, start_response)
        if isinstance(claim, Reply):
            return _send_reply(start_response, claim)
        body = _read(environ, self._key_handler.max_body_bytes)
        # The function `fingerprint` may read the body from here.
        _put_back(environ, body)
        attempt = self._run(self._key_handler.begin(claim, body))
        if isinstance(attempt, Reply):
            return _send_reply(start_response, attempt)
        response = _Response()
        try:
            with attempt:
                reply = self._handle(attempt, environ, body, response)
        except BaseException:
            response.close()
            raise
        if reply is not None:
            response.close()
            return _send_reply(start_response, reply)
        start_response(response.status, response.headers)
        return response

    def _handle(self, attempt: Attempt, environ: WSGIEnvironment, body: bytes, response: _Response) -> Reply | None:
        _put_back(environ, body)
        expose(environ, ATTEMPT, attempt)
        # A retry may come from a client that reads no compressed responses.
        environ["HTTP_ACCEPT_ENCODING"] = "identity"

        def start(status: str, headers: Headers, exc_info: Any = None) -> Callable[[bytes], object]:
            if environ.get(VIEW_STATUS, 400) < 400 <= int(status[:3]):
                attempt._drop_messages("has failed in its clean-up")
            # A session that is closed from now on is closed by the framework, not by the handler.
            self._run(attempt._end_work(int(status[:3])))
            return response.start(status, headers, exc_info)

        try:
            response.capture(self.app(environ, start))
            status = int(response.status[:3])
        except BaseException as error:
            if reply := self._run(self._key_handler.fail(attempt, error)):
                return reply
            raise
        return self._run(self._key_handler.finish(attempt, status, response.headers, bytes(response.first)))


class _Response:
    """A response that is held back until it is stored. The server sends it afterwards, so the client may have left."""

    def __init__(self) -> None:
        self.status = ""
        self.headers: Headers = []
        self.first = bytearray()
        self._result: Iterable[bytes] = ()
        self._rest: Iterator[bytes] = iter(())

    def start(self, status: str, headers: Headers, exc_info: Any = None) -> Callable[[bytes], object]:
        if exc_info is not None and self.first:
            raise exc_info[1]
        self.status, self.headers = status, headers
        return self.first.extend

    def capture(self, result: Iterable[bytes]) -> None:
        """Reads the body, or a little more of it than is kept."""
        self._result, self._rest = result, iter(result)
        for chunk in self._rest:
            self.first += chunk
            if len(self.first) > BODY_BYTES_MAX:
                return
        self._rest = iter(())

    def __iter__(self) -> Iterator[bytes]:
        yield bytes(self.first)
        # `yield from` would close the application's generator, which is left to `close`.
        for chunk in self._rest:  # noqa: UP028
            yield chunk

    def close(self) -> None:
        if close := getattr(self._result, "close", None):
            close()


def _cors_layer(app: WSGIApplication) -> Layer | None:
    for layer in layers(app):
        if is_instance(layer, "flask", "Flask"):
            # The middleware itself needs no Flask.
            from ._middleware.flask_cors import cors_of

            return partial(cors_of, layer)
    return None


def _read(environ: WSGIEnvironment, bytes_max: int) -> bytes:
    """Stops reading once the body is too large."""
    length = environ.get("CONTENT_LENGTH") or ""
    # Without a length, only some servers tell where a chunked body ends.
    wanted = int(length) if length.isdecimal() else bytes_max + 1 if environ.get("wsgi.input_terminated") else 0
    return read_up_to(environ["wsgi.input"], wanted)


def _put_back(environ: WSGIEnvironment, body: bytes) -> None:
    environ.pop("HTTP_TRANSFER_ENCODING", None)
    environ.update({"wsgi.input": io.BytesIO(body), "CONTENT_LENGTH": str(len(body))})


def _send_reply(start_response: StartResponse, reply: Reply) -> list[bytes]:
    start_response(f"{reply.status} {responses.get(reply.status, 'Unknown')}", list(reply.sized_headers()))
    return [reply.body]
