"""As much of HTTP/1.1 (RFC 9112) as a client of the nodes needs, without any I/O.

A general parser like h11 costs more for each call than the whole rest of a check.
"""

from __future__ import annotations

from .exchange import Exchange, Outcome
from .failures import Cause

HEAD_BYTES_MAX = 64 << 10
# How long an unused connection is kept. Firewalls drop old ones without a word, which would look like a silent node.
IDLE_MAX = 15.0
# How many unused connections to one node are kept.
KEPT_MAX = 100

_UNTIL_CLOSED, _CHUNKED = -1, -2


class Garbled(Exception):
    """The peer doesn't speak HTTP/1.1."""


class Conversation:
    """The bytes of one exchange on one connection."""

    def __init__(self, exchange: Exchange, is_kept: bool) -> None:
        self._exchange, self._is_kept = exchange, is_kept
        self._buffer = b""
        # The bytes that the body lacks, or else how it ends.
        self._left = 0
        #: Whether the connection can carry another exchange after the answer.
        self.is_reusable = False

    def request(self, timeout_ms: int) -> bytes:
        exchange = self._exchange
        node, content = exchange.node, exchange.content or b""
        kind = "content-type: application/json\r\n" if content else ""
        return (
            f"{exchange.method} {node.prefix}{exchange.path} HTTP/1.1\r\n{node.head}{kind}"
            f"onceward-timeout-ms: {timeout_ms}\r\ncontent-length: {len(content)}\r\n\r\n"
        ).encode() + content

    def feed(self, data: bytes) -> Outcome | None:
        """Takes what was received, or no bytes for the end of the connection. Returns `None` while more is to come."""
        exchange = self._exchange
        if not data:
            return exchange.answer() if self._left == _UNTIL_CLOSED else self.broken(None)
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
            return exchange.failure(Cause.GARBLED, error)
        # Some proxies send 408 when they close an unused connection.
        if exchange.status == 408 and self._is_kept:
            return self.broken(None)
        self.is_reusable &= not self._buffer
        return exchange.answer()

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
            status, self._buffer = int(head[9:12]), rest
        headers = {}
        for line in head.decode("latin-1").split("\r\n")[1:]:
            name, _, value = line.partition(":")
            headers[name.lower()] = value.strip()
        if status in (204, 304):
            self._left = 0
        elif "transfer-encoding" in headers:
            self._left = _CHUNKED
        else:
            self._left = _size(headers["content-length"], 10) if "content-length" in headers else _UNTIL_CLOSED
        is_closed = self._left == _UNTIL_CLOSED or "close" in headers.get("connection", "").lower()
        self.is_reusable = head.startswith(b"HTTP/1.1") and not is_closed
        self._exchange.receive_head(status, headers)
        return True

    def _read_body(self) -> bool:
        if self._left == _CHUNKED:
            return self._read_chunks()
        if self._left == _UNTIL_CLOSED:
            piece, self._buffer = self._buffer, b""
        else:
            piece, self._buffer = self._buffer[: self._left], self._buffer[self._left :]
            self._left -= len(piece)
        self._exchange.receive(piece)
        return self._left == 0

    def _read_chunks(self) -> bool:
        while (line_end := self._buffer.find(b"\r\n")) >= 0:
            size = _size(self._buffer[:line_end].partition(b";")[0], 16)
            if size == 0:
                # Trailers may follow, and an empty line ends them.
                _, end, rest = self._buffer.partition(b"\r\n\r\n")
                self._buffer = rest if end else self._buffer
                return bool(end)
            start = line_end + 2
            if len(self._buffer) < start + size + 2:
                break
            piece, self._buffer = self._buffer[start : start + size], self._buffer[start + size + 2 :]
            self._exchange.receive(piece)
        return False


def _size(digits: str | bytes, base: int) -> int:
    size = int(digits, base)
    if size < 0:
        raise Garbled(digits)
    return size
