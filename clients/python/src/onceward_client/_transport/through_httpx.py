"""The transports for a caller's transport or proxy, for redirects, and for calls that return an `httpx.Response`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import httpx

from .._clock import monotonic
from .._httpx import library_of
from .exchange import Exchange, Outcome, Response
from .failures import Cause
from .timeouts import within


class _Trace:
    """Follows the events of httpcore, which tell a new connection from a kept one. Other transports report none."""

    def __init__(self, exchange: Exchange, library: Any) -> None:
        self._exchange, self._library = exchange, library
        self._is_traced = self._is_new = False

    def note(self, event: str, _: object) -> None:
        self._is_traced = True
        self._is_new |= ".connect_" in event

    def failure(self, error: Exception) -> Outcome:
        exchange, library = self._exchange, self._library
        if isinstance(error, library.PoolTimeout | library.LocalProtocolError | library.UnsupportedProtocol):
            cause = Cause.OWN
        elif isinstance(error, library.TimeoutException | TimeoutError):
            cause = Cause.SILENT
        elif isinstance(error, library.ConnectError | library.ProxyError):
            cause = Cause.UNREACHABLE
        else:
            may_be_kept = not self._is_new if self._is_traced else not exchange.is_resent
            cause = Cause.STALE if may_be_kept and not exchange.status else Cause.BROKEN
        was_sent = not isinstance(error, library.ConnectError | library.ConnectTimeout | library.PoolTimeout)
        return exchange.failure(cause, error, was_sent=was_sent)


def exchange_with(http: httpx.Client, exchange: Exchange) -> Outcome:
    library = library_of(http)
    trace = _Trace(exchange, library)
    try:
        request = _request(http, exchange, library.Timeout(exchange.timeout + exchange.wait), trace.note)
        response = http.send(request, stream=True, follow_redirects=monotonic() < exchange.node.redirects_until)
        try:
            exchange.receive_head(response.status_code, dict(response.headers))
            for chunk in response.iter_bytes() if exchange.is_in_lines else [response.read()]:
                _receive(exchange, chunk)
        finally:
            response.close()
    except library.TransportError as error:
        return trace.failure(error)
    return _result(exchange, response)


async def exchange_async_with(http: httpx.AsyncClient, exchange: Exchange) -> Outcome:
    library = library_of(http)
    trace, timeout = _Trace(exchange, library), exchange.timeout + exchange.wait

    async def send(progress: Callable[[], None]) -> httpx.Response:
        async def note(event: str, details: object) -> None:
            trace.note(event, details)
            # The events of a cancellation are no progress.
            if event.endswith(".complete") and "close" not in event:
                progress()

        # httpx's own timeouts would count a stalled loop. Its wait for the pool ends first, and is no silence.
        request = _request(http, exchange, library.Timeout(None, pool=timeout / 2), note)
        response = await http.send(request, stream=True, follow_redirects=monotonic() < exchange.node.redirects_until)
        try:
            exchange.receive_head(response.status_code, dict(response.headers))
            if not exchange.is_in_lines:
                _receive(exchange, await response.aread())
                return response
            async for chunk in response.aiter_bytes():
                progress()
                _receive(exchange, chunk)
            return response
        finally:
            await response.aclose()

    try:
        return _result(exchange, await within(timeout, send, is_direct=False))
    except (library.TransportError, TimeoutError) as error:
        return trace.failure(error)


def _request(http: httpx.Client | httpx.AsyncClient, exchange: Exchange, timeout: httpx.Timeout, trace: object) -> httpx.Request:
    headers = {"onceward-timeout-ms": str(exchange.begin())}
    if exchange.token:
        headers["authorization"] = f"Bearer {exchange.token}"
    if exchange.content is not None:
        headers["content-type"] = exchange.content_type
    method, url, extensions = exchange.method, exchange.node.url + exchange.path, {"trace": trace}
    if (host := exchange.node.host).name != host.tls_name:
        extensions["sni_hostname"] = host.tls_name
    return http.build_request(method, url, content=exchange.content, headers=headers, timeout=timeout, extensions=extensions)


def _receive(exchange: Exchange, chunk: bytes) -> None:
    exchange.receive(chunk)
    if exchange.on_begun is not None:
        exchange.on_begun()


def _result(exchange: Exchange, response: httpx.Response) -> Response:
    result = exchange.response()
    result.httpx_response = response
    return result
