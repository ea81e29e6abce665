"""Calls to other APIs that take an `Idempotency-Key`."""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Iterable
from typing import Any, Protocol, TypeVar, overload

import httpx

from ._calls import Steps, Unavailable, Work, problem_of, repeat, take, take_async
from ._httpx import library_of
from ._multipart import with_fixed_boundary
from ._nodes import as_name

# How long an API may take for one response, unless the caller has set a timeout.
TIMEOUT_DEFAULT = 30.0
# The timeout of a client whose owner has set none.
HTTPX_DEFAULT = 5.0

R = TypeVar("R", covariant=True)


class _Client(Protocol[R]):
    """A client of httpx or httpx2. Naming both would need both to be installed."""

    def request(self, method: str, url: str) -> R: ...


@overload
def call_once(
    method: str, url: str, *, key: str | None = ..., deadline: float = ..., also_final: Iterable[int] = ...,
    client: None = ..., **request: Any,
) -> httpx.Response: ...
@overload
def call_once(
    method: str, url: str, *, key: str | None = ..., deadline: float = ..., also_final: Iterable[int] = ...,
    client: _Client[R], **request: Any,
) -> R: ...
def call_once(
    method: str,
    url: str,
    *,
    key: str | None = None,
    deadline: float = 60.0,
    also_final: Iterable[int] = (),
    client: Any = None,
    **request: Any,
) -> Any:
    """Calls any API that takes an `Idempotency-Key`, and retries with the same key and bytes until a response is final.

    The key is `key`, or else the caller's header, or else a new one. 409, 425, 429 and 5xx are retried unless they are
    replays or in `also_final`, and so is a lost connection. `request` has further keyword arguments for httpx. Its
    `timeout` counts for each try. The body is read into memory first. Only a `client` can have a proxy. With a `client` of
    httpx2, the arguments and the response are those of httpx2.
    """
    if client is not None:
        return take(_once(client, method, url, key, deadline, set(also_final), request))
    with httpx.Client(transport=httpx.HTTPTransport()) as own:
        return take(_once(own, method, url, key, deadline, set(also_final), request))


@overload
async def call_once_async(
    method: str, url: str, *, key: str | None = ..., deadline: float = ..., also_final: Iterable[int] = ...,
    client: None = ..., **request: Any,
) -> httpx.Response: ...
@overload
async def call_once_async(
    method: str, url: str, *, key: str | None = ..., deadline: float = ..., also_final: Iterable[int] = ...,
    client: _Client[Awaitable[R]], **request: Any,
) -> R: ...
async def call_once_async(
    method: str,
    url: str,
    *,
    key: str | None = None,
    deadline: float = 60.0,
    also_final: Iterable[int] = (),
    client: Any = None,
    **request: Any,
) -> Any:
    """`call_once` for asyncio."""
    if client is not None:
        return await take_async(_once(client, method, url, key, deadline, set(also_final), request))
    async with httpx.AsyncClient(transport=httpx.AsyncHTTPTransport()) as own:
        return await take_async(_once(own, method, url, key, deadline, set(also_final), request))


def _once(
    http: httpx.Client | httpx.AsyncClient,
    method: str,
    url: str,
    key: str | None,
    deadline: float,
    also_final: set[int],
    options: dict[str, Any],
) -> Steps[httpx.Response]:
    library = library_of(http)
    headers = library.Headers(options.pop("headers", None))
    body = {name: options.pop(name) for name in ("content", "data", "files", "json") if name in options}
    built = http.build_request(method, url, headers=headers, **body)
    headers["idempotency-key"] = as_name(key) or built.headers.get("idempotency-key") or str(uuid.uuid4())
    content: bytes = yield Work(built.read if isinstance(built.stream, library.SyncByteStream) else built.aread)
    if "content-type" not in headers and "content-type" in built.headers:
        content, headers["content-type"] = with_fixed_boundary(content, built.headers["content-type"])
    timeout = options.pop("timeout", library.USE_CLIENT_DEFAULT)
    if timeout is library.USE_CLIENT_DEFAULT:
        timeout = TIMEOUT_DEFAULT if http.timeout == library.Timeout(HTTPX_DEFAULT) else http.timeout
    phases = library.Timeout(timeout).as_dict()

    def send(_: int, left: float) -> Steps[httpx.Response]:
        bounded = {phase: left if seconds is None else min(seconds, left) for phase, seconds in phases.items()}
        own: dict[str, Any] = {"headers": headers, "content": content, "timeout": library.Timeout(**bounded)}
        try:
            response: httpx.Response = yield Work(lambda: http.request(method, url, **options, **own))
        except library.TransportError as error:
            raise Unavailable(f"{error.request.url}: {error!r}") from None
        return response

    return (yield from repeat(send, lambda response: response.status_code in also_final or _is_final(response), deadline))


def _is_final(response: httpx.Response) -> bool:
    if response.headers.get("idempotent-replayed", "false") != "false":
        return True
    if response.status_code == 409:
        return problem_of(response).get("code") in ("indeterminate", "answer_not_kept")
    return response.status_code < 500 and response.status_code not in (425, 429)
