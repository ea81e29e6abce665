"""Limits and idempotency keys as Django middleware, under WSGI and ASGI.

The settings are `ONCEWARD` (the arguments of the client), `ONCEWARD_LIMITS` (a list of the options of each limit) and
`ONCEWARD_IDEMPOTENCY`. The functions in the options get Django's request.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from itertools import chain
from typing import Any

from asgiref.sync import iscoroutinefunction, markcoroutinefunction, sync_to_async
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponse, HttpResponseBase, StreamingHttpResponse

from ._attempts import BODY_BYTES_MAX
from ._calls import Steps, Work
from ._client import AsyncOnceward, Onceward
from ._middleware.admission import Admission, WatchedBody
from ._middleware.idempotency import Claim, Keeper
from ._middleware.messages import Reply, Request
from ._middleware.rate_limit import Limiter, with_limit_headers

__all__ = ["Idempotency", "RateLimit"]


class _Middleware:
    """Takes the same steps with the client that fits Django's mode."""

    sync_capable = True
    async_capable = True

    def __init__(self, get_response: Callable[[HttpRequest], Any]) -> None:
        self.get_response = get_response
        self._is_async = iscoroutinefunction(get_response)
        if self._is_async:
            markcoroutinefunction(self)
        self._onceward = (AsyncOnceward if self._is_async else Onceward)(**_setting("ONCEWARD"))

    def __call__(self, request: HttpRequest) -> HttpResponseBase | Awaitable[HttpResponseBase]:
        return self._onceward._connections.run(self._steps(request))

    def _steps(self, request: HttpRequest) -> Steps[HttpResponseBase]:
        raise NotImplementedError

    def _adapted(self, options: dict[str, Any]) -> dict[str, Any]:
        """The caller's functions get Django's request, and may use the database as `request.user` does."""

        def adapt(option: Any) -> Any:
            if isinstance(option, Mapping):
                return {name: adapt(value) for name, value in option.items()}
            if not callable(option):
                return option
            in_mode = sync_to_async(option) if self._is_async else option
            return lambda request: in_mode(request.raw)

        return {name: adapt(value) for name, value in options.items()}


class RateLimit(_Middleware):
    """Answers 429 to requests over a limit, and adds the `RateLimit` headers to all responses.

    With `reserve`, the `Cost` of a request is `request.onceward_cost`.
    """

    def __init__(self, get_response: Callable[[HttpRequest], Any]) -> None:
        super().__init__(get_response)
        limits = _setting("ONCEWARD_LIMITS")
        if not isinstance(limits, list | tuple) or not all(isinstance(limit, dict) for limit in limits):
            raise ImproperlyConfigured('ONCEWARD_LIMITS must be a list like [{"limit": "100/minute"}]')
        self._limiters = [Limiter(self._onceward._nodes, **self._adapted(limit)) for limit in limits]

    def _steps(self, request: HttpRequest) -> Steps[HttpResponseBase]:
        return self._limited(_request(request), self._limiters)

    def _limited(self, head: Request, limiters: list[Limiter]) -> Steps[HttpResponseBase]:
        """Each limit stands around those that follow it."""
        if not limiters:
            handled: HttpResponseBase = yield Work(lambda: self.get_response(head.raw))
            return handled
        verdict = yield from limiters[0].admit(head, getattr(head.raw, "onceward", None))
        if isinstance(verdict, Reply):
            return _response(verdict)
        try:
            response = yield from self._limited(head, limiters[1:])
            for name, value in with_limit_headers(list(response.items()), verdict.headers):
                response[name] = value
        except GeneratorExit:
            raise
        except BaseException as error:
            yield from verdict.fail() if isinstance(error, Exception) else verdict.end(is_whole=False)
            raise
        verdict.start(head.method, response.status_code, list(response.items()))
        if isinstance(response, StreamingHttpResponse) and verdict.lease is not None and not verdict.is_completed_by(b""):
            self._watch(response, verdict)
        else:
            yield from verdict.end(is_whole=True)
        return response

    def _watch(self, response: Any, admission: Admission) -> None:
        """Ends the admission when the stream ends, is closed, or is dropped by other middleware."""
        run: Callable[[Steps[None]], Any] = self._onceward._connections.run
        loop = asyncio.get_running_loop() if self._is_async else None

        def abandon() -> None:
            # Any thread may call this, and the event loop may be closed by then.
            if admission.lease is not None:
                start, steps = self._onceward._nodes.start, admission.end(is_whole=False)
                with suppress(RuntimeError):
                    _ = loop.call_soon_threadsafe(start, steps) if loop else start(steps)

        chunks = response.streaming_content
        body: WatchedBody | _WatchedAsyncBody
        if self._is_async:
            body = _WatchedAsyncBody(chunks if response.is_async else _in_thread(chunks), admission, run, abandon)
        elif response.is_async:
            body = _WatchedAsyncBody(chunks, admission, lambda steps: asyncio.to_thread(run, steps), abandon)
        else:
            body = WatchedBody(chunks, admission, run)
        weakref.finalize(body, abandon)
        response.streaming_content = body


class _WatchedAsyncBody:
    """`WatchedBody` for an asynchronous stream. Django calls `close` in a thread."""

    def __init__(
        self,
        chunks: AsyncIterator[bytes],
        admission: Admission,
        run: Callable[[Steps[None]], Awaitable[None]],
        close: Callable[[], None],
    ) -> None:
        self._chunks, self._admission, self._run = chunks, admission, run
        self.close = close

    async def __aiter__(self) -> AsyncIterator[bytes]:
        try:
            async for chunk in self._chunks:
                if self._admission.is_completed_by(chunk):
                    await self._run(self._admission.end(is_whole=True))
                yield chunk
            await self._run(self._admission.end(is_whole=True))
        finally:
            await self._run(self._admission.end(is_whole=False))


async def _in_thread(chunks: Iterator[bytes]) -> AsyncIterator[bytes]:
    while (chunk := await sync_to_async(lambda: next(chunks, None))()) is not None:
        yield chunk


class Idempotency(_Middleware):
    """Runs the view once for each `Idempotency-Key` of an account. Its `Attempt` is `request.onceward`."""

    def __init__(self, get_response: Callable[[HttpRequest], Any]) -> None:
        super().__init__(get_response)
        self._keeper = Keeper(self._onceward._nodes, **self._adapted(_setting("ONCEWARD_IDEMPOTENCY")))

    def _steps(self, request: HttpRequest) -> Steps[HttpResponseBase]:
        vars(request)["onceward"] = None
        claim = yield from self._keeper.claim(_request(request))
        if isinstance(claim, Reply):
            return _response(claim)
        response: HttpResponseBase
        if claim is None:
            response = yield Work(lambda: self.get_response(request))
        elif isinstance(self._onceward, AsyncOnceward):
            once = self._onceward._connections.run(self._once(request, claim))
            response = yield Work(lambda: _to_its_end(asyncio.ensure_future(once)))
        else:
            response = yield from self._once(request, claim)
        return response

    def _once(self, request: HttpRequest, claim: Claim) -> Steps[HttpResponseBase]:
        attempt = yield from self._keeper.begin(claim, request.body)
        if isinstance(attempt, Reply):
            return _response(attempt)
        vars(request)["onceward"] = attempt
        # A retry may come from a client that reads no compressed responses.
        request.META["HTTP_ACCEPT_ENCODING"] = "identity"
        with attempt:
            try:
                response: HttpResponseBase = yield Work(lambda: self.get_response(request))
                body = yield Work(lambda: _capture_async(response) if self._is_async else _capture(response))
            except Exception:
                yield from self._keeper.fail(attempt)
                raise
            reply = yield from self._keeper.finish(attempt, response.status_code, list(response.items()), body)
        return response if reply is None else _response(reply)


async def _to_its_end(task: asyncio.Future[HttpResponseBase]) -> HttpResponseBase:
    """Django cancels a request whose client hangs up, and then closes its database connections. Both must wait."""
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task])
        raise


def _capture(response: Any) -> bytes:
    """Returns the body, or a little more of it than is kept. The response keeps all of it."""
    if not isinstance(response, StreamingHttpResponse):
        return bytes(response.content)
    first, rest = bytearray(), iter(response)
    while len(first) <= BODY_BYTES_MAX and (chunk := next(rest, None)) is not None:
        first += chunk
    response.streaming_content = chain([bytes(first)], rest)
    return bytes(first)


async def _capture_async(response: Any) -> bytes:
    if not response.streaming:
        return _capture(response)
    if not response.is_async:
        return await sync_to_async(_capture)(response)
    first, rest = bytearray(), aiter(response.streaming_content)
    while len(first) <= BODY_BYTES_MAX and (chunk := await anext(rest, None)) is not None:
        first += chunk

    async def whole() -> AsyncIterator[bytes]:
        yield bytes(first)
        async for chunk in rest:
            yield chunk

    response.streaming_content = whole()
    return bytes(first)


def _setting(name: str) -> Any:
    if not hasattr(settings, name):
        raise ImproperlyConfigured(f"Onceward's middleware needs the setting {name}")
    return getattr(settings, name)


def _request(request: HttpRequest) -> Request:
    headers = {name.lower(): value for name, value in request.headers.items()}
    query, client = request.META.get("QUERY_STRING", ""), request.META.get("REMOTE_ADDR")
    return Request(request.method or "", request.path, query, headers, client, request)


def _response(reply: Reply) -> HttpResponse:
    response = HttpResponse(reply.body, status=reply.status)
    del response["content-type"]
    for name, value in reply.sized_headers():
        response[name] = f"{response[name]}, {value}" if name in response else value
    return response
