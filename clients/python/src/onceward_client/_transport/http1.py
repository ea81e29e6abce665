"""As much of HTTP/1.1 (RFC 9112) as a client of the nodes needs, without any I/O.

A general parser like h11 costs more for each call than the whole rest of a check.
"""

from __future__ import annotations

import re

from .exchange import Exchange, Outcome
from .failures import Cause

HEAD_BYTES_MAX = 64 << 10

_FIELDS = rb"(?:\r\n[-!#$%&'*+.^_`|~0-9A-Za-z]+:[^\0\n-\r]*)*"
_HEAD = re.compile(rb"HTTP/1\.[01] (?!101)[1-9][0-9][0-9](?: [^\0\n-\r]*)?" + _FIELDS)
_CHUNK = re.compile(rb"([0-9A-Fa-f]{1,16})(?:;[^\n\r]*)?[ \t]*")
_LAST_CHUNK = re.compile(_CHUNK.pattern + _FIELDS)
_UNTIL_CLOSED, _CHUNKED = -1, -2


class Garbled(Exception):
    """The peer doesn't speak HTTP/1.1."""


class RoundTrip:
    """The bytes of one exchange on one connection."""

    def __init__(self, exchange: Exchange, is_kept: bool) -> None:
        self._exchange, self._is_kept = exchange, is_kept
        self._buffer = b""
        # The bytes that the body lacks, or else how it ends.
        self._left = 0
        #: Whether the connection can carry another exchange after the response.
        self.is_reusable = False

    def request(self, timeout_ms: int) -> bytes:
        exchange = self._exchange
        node, content = exchange.node, exchange.content or b""
        kind = f"content-type: {exchange.content_type}\r\n" if content else ""
        return (
            f"{exchange.method} {node.prefix}{exchange.path} HTTP/1.1\r\n{node.head}{kind}"
            f"onceward-timeout-ms: {timeout_ms}\r\ncontent-length: {len(content)}\r\n\r\n"
        ).encode() + content

    def feed(self, data: bytes) -> Outcome | None:
        """Takes what was received, or no bytes for the end of the connection. Returns `None` while more is to come."""
        exchange = self._exchange
        if not data:
            return exchange.response() if self._left == _UNTIL_CLOSED else self.broken(None)
        self._buffer += data
        try:
            if not (exchange.status or self._read_head()):
                return None
            if not self._read_body():
                if exchange.on_begun is not None:
                    exchange.on_begun()
                return None
        except (Garbled, ValueError) as error:
            self.is_reusable = False
            return exchange.failure(Cause.MALFORMED, error)
        # Some proxies send 408 when they close an unused connection.
        if exchange.status == 408 and self._is_kept:
            return self.broken(None)
        self.is_reusable &= not self._buffer
        return exchange.response()

    def broken(self, error: BaseException | None) -> Outcome:
        self.is_reusable = False
        is_stale = self._is_kept and self._exchange.status in (0, 408)
        return self._exchange.failure(Cause.STALE if is_stale else Cause.BROKEN, error)

    def _read_head(self) -> bool:
        status = 0
        while status < 200:
            head, end, rest = self._buffer.partition(b"\r\n\r\n")
            if len(head) > HEAD_BYTES_MAX or not b"HTTP/1.".startswith(head[:7]):
                raise Garbled(head[:20])
            if not end:
                return False
            headers = _headers(head)
            status, self._buffer, length = int(head[9:12]), rest, _length(headers)
        self._left = 0 if status in (204, 304) else length
        is_closed = self._left == _UNTIL_CLOSED or "close" in headers.get("connection", "").lower()
        self.is_reusable = head.startswith(b"HTTP/1.1") and not is_closed
        self._exchange.receive_head(status, headers)
        return True

    def _read_body(self) -> bool:
        if self._left == _CHUNKED:
            return self._read_chunks()
        if self._left == _UNTIL_CLOSED:
            chunk, self._buffer = self._buffer, b""
        else:
            chunk, self._buffer = self._buffer[: self._left], self._buffer[self._left :]
            self._left -= len(chunk)
        self._exchange.receive(chunk)
        return self._left == 0

    def _read_chunks(self) -> bool:
        while (line_end := self._buffer.find(b"\r\n")) >= 0:
            size = int(_match(_CHUNK, self._buffer[:line_end])[1], 16)
            if size == 0:
                # Trailers may follow, and an empty line ends them.
                last, end, rest = self._buffer.partition(b"\r\n\r\n")
                if not end:
                    break
                _match(_LAST_CHUNK, last)
                self._buffer = rest
                return True
            start, stop = line_end + 2, line_end + 2 + size
            if len(self._buffer) < stop + 2:
                return False
            if self._buffer[stop : stop + 2] != b"\r\n":
                raise Garbled("a chunk is longer than its size")
            chunk, self._buffer = self._buffer[start:stop], self._buffer[stop + 2 :]
            self._exchange.receive(chunk)
        if len(self._buffer) > HEAD_BYTES_MAX:
            raise Garbled(self._buffer[:20])
        return False


def _match(pattern: re.Pattern[bytes], text: bytes) -> re.Match[bytes]:
    if found := pattern.fullmatch(text):
        return found
    raise Garbled(text[:20])


def _headers(head: bytes) -> dict[str, str]:
    headers: dict[str, str] = {}
    for line in _match(_HEAD, head)[0].decode("latin-1").split("\r\n")[1:]:
        name, _, value = line.partition(":")
        name, value = name.lower(), value.strip(" \t")
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    return headers


def _length(headers: dict[str, str]) -> int:
    """Returns the length of the body, or how it ends. Any doubt is an error, because a rest would pass for the next response."""
    coding, lengths = headers.get("transfer-encoding"), headers.get("content-length")
    if lengths is None and (coding is None or coding.lower() == "chunked"):
        return _UNTIL_CLOSED if coding is None else _CHUNKED
    length, *others = {one.strip(" \t") for one in (lengths or "").split(",")}
    if coding is not None or others or not length.isdecimal():
        raise Garbled(f"content-length {lengths!r} with transfer-encoding {coding!r}")
    return int(length)
