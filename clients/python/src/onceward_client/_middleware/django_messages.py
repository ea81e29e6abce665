"""Django's requests and responses: their heads, their bodies, and the end of a stream."""

from __future__ import annotations

import asyncio
import io
import json
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Any

from asgiref.sync import sync_to_async
from django.core.exceptions import RequestDataTooBig
from django.core.handlers.asgi import ASGIRequest
from django.core.handlers.wsgi import WSGIRequest
from django.http import HttpRequest, HttpResponse, QueryDict, RawPostDataException, StreamingHttpResponse, UnreadablePostError
from django.utils.encoding import force_bytes

from .._attempts import BODY_BYTES_MAX
from .._calls import Steps
from .._multipart import Body, form_parts, read_up_to
from .._nodes import Nodes
from .admission import Admission, WatchedBody
from .hang_ups import wait_for_clean_up, with_late_cancellation
from .messages import Reply, Request

# A multipart body without a field has only its closing boundary, of up to 70 characters.
_EMPTY_FORM_BYTES_MAX = 80
_FORMS = ("multipart/form-data", "application/x-www-form-urlencoded")


def django_request(given: Any) -> Any:
    """The request of REST framework wraps Django's, and has that one's methods."""
    return given if isinstance(given, HttpRequest) else given.get_host.__self__


def request_of(request: HttpRequest) -> Request:
    headers = {name.lower(): value for name, value in request.headers.items()}
    query, client = request.META.get("QUERY_STRING", ""), request.META.get("REMOTE_ADDR")
    return Request(request.method or "", request.path, query, headers, client, request)


def response_of(reply: Reply) -> HttpResponse:
    response = HttpResponse(reply.body, status=reply.status)
    del response["content-type"]
    for name, value in reply.sized_headers():
        response[name] = f"{response[name]}, {value}" if name in response else value
    return response


def body_of(given: Any, bytes_max: int) -> Body:
    """Reads the body of Django's request or REST framework's, and leaves it readable for the view."""
    request = django_request(given)
    if not isinstance(request, WSGIRequest | ASGIRequest):
        # A test has built this request without a stream, as Ninja's TestClient does.
        fields_text = json.dumps([dict(request.GET), dict(request.POST)], default=str)
        files = form_parts(request.FILES.items(), lambda file: (file.name, None, file))
        return [force_bytes(getattr(request, "body", b"")), fields_text.encode(), *files]
    try:
        return bytes(request.body)
    except UnreadablePostError:
        return b""
    except (RawPostDataException, RequestDataTooBig) as error:
        # The setting doesn't limit a view that reads the stream. That is empty if a parser has read it.
        is_too_big = isinstance(error, RequestDataTooBig)
        if is_too_big and request.content_type not in _FORMS and (body := _read_and_rewind(request, bytes_max + 1)):
            return body
        # The check of the CSRF token, for example, has parsed the form. And only in a parsed form, files don't count toward
        # DATA_UPLOAD_MAX_MEMORY_SIZE.
        if given is not request and not isinstance(given.data, QueryDict):
            return [json.dumps(given.data, default=_text_of).encode()]
        fields = [(name, value) for form in (given.POST, given.FILES) for name, values in form.lists() for value in values]
        length = request.META.get("CONTENT_LENGTH") or _EMPTY_FORM_BYTES_MAX + 1
        if not fields and (request.content_type != "multipart/form-data" or int(length) > _EMPTY_FORM_BYTES_MAX):
            # Django parses only the form of a POST.
            if is_too_big and (body := _read_and_rewind(request, bytes_max + 1)):
                return body
            raise
        return form_parts(fields, _describe)


def _read_and_rewind(request: Any, wanted: int) -> bytes:
    """Only its constructor gives a request a stream. The public attributes keep the values that middleware has given them."""
    body, kept = b"", {name: value for name, value in vars(request).items() if not name.startswith("_")}
    with suppress(UnreadablePostError):
        body = read_up_to(request, wanted)
    if isinstance(request, ASGIRequest):
        ASGIRequest.__init__(request, request.scope, io.BytesIO(body))
    else:
        WSGIRequest.__init__(request, {**request.environ, "wsgi.input": io.BytesIO(body)})
    vars(request).update(kept)
    return body


def _describe(file: Any) -> tuple[Any, Any, Any]:
    return file.name, file.content_type, file


def _text_of(value: object) -> str:
    """The text of an uploaded file would be only its name."""
    return str(form_parts([("", value)], _describe) if hasattr(value, "seek") else value)


def capture(response: Any) -> bytes:
    """Returns the body, or a little more of it than is kept. The response keeps all of it."""
    if not isinstance(response, StreamingHttpResponse):
        return bytes(response.content)
    first, rest = bytearray(), iter(response)
    while len(first) <= BODY_BYTES_MAX and (chunk := next(rest, None)) is not None:
        first += chunk
    response.streaming_content = chain([bytes(first)], rest)
    return bytes(first)


async def capture_async(response: Any) -> bytes:
    if not response.streaming:
        return capture(response)
    if not response.is_async:
        return await sync_to_async(capture)(response)
    first, rest = bytearray(), aiter(response.streaming_content)
    while len(first) <= BODY_BYTES_MAX and (chunk := await anext(rest, None)) is not None:
        first += chunk

    async def whole() -> AsyncIterator[bytes]:
        yield bytes(first)
        async for chunk in rest:
            yield chunk

    response.streaming_content = whole()
    return bytes(first)


def watch(nodes: Nodes, response: Any, admission: Admission) -> None:
    """Ends the admission when the stream ends, is closed, or is dropped by other middleware."""
    run: Callable[[Steps[None]], Any] = nodes.run
    loop = asyncio.get_running_loop() if nodes.is_async else None

    def abandon() -> None:
        # Any thread may call this, and the event loop may be closed by then.
        if admission.is_open:
            start, steps = nodes.start, admission.end()
            with suppress(RuntimeError):
                _ = loop.call_soon_threadsafe(start, steps) if loop else start(steps)

    chunks = response.streaming_content
    body: WatchedBody | _WatchedAsyncBody
    if loop is not None:
        chunks = chunks if response.is_async else _in_thread(chunks)
        if admission.reserves:
            chunks = with_late_cancellation(_closing(chunks, weakref.ref(response), not response.is_async, admission), admission)
        body = _WatchedAsyncBody(chunks, admission, run, abandon)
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
                    await self._run(self._admission.end())
                yield chunk
        except Exception:
            await self._run(self._admission.fail())
            raise
        finally:
            await self._run(self._admission.end())


async def _in_thread(chunks: Iterator[bytes]) -> AsyncIterator[bytes]:
    while (chunk := await sync_to_async(lambda: next(chunks, None))()) is not None:
        yield chunk


async def _closing(
    chunks: Any, response: Callable[[], Any], is_blocking: bool, admission: Admission
) -> AsyncGenerator[bytes, None]:
    """The view's generator may set the cost in its clean-up, and Django would close it only after the settlement."""
    try:
        async for chunk in chunks:
            yield chunk
    except (GeneratorExit, asyncio.CancelledError):
        admission.has_left = True
        # The first drops an asynchronous generator, and the second closes a blocking one.
        await chunks.aclose()
        if is_blocking and admission.lacks_cost and (own := response()) is not None:
            await sync_to_async(own.close)()
        await wait_for_clean_up(admission)
        raise
