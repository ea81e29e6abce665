"""One request and its response in HTTP/1.1, without any I/O. httptools parses the response."""

from __future__ import annotations

from httptools import HttpParserCallbackError, HttpParserError, HttpParserUpgrade, HttpResponseParser

from .exchange import Exchange, Outcome
from .failures import Cause

# httptools has no limit of its own. This one also bounds what it buffers between two parts of a body, such as trailers.
HEAD_BYTES_MAX = 64 << 10


class _Malformed(HttpParserError):
    """A response that httptools accepts, but a client of the nodes doesn't."""


class _Events:
    """The callbacks of httptools. They only collect: it would wrap whatever the exchange's listeners raise."""

    status = 0
    is_complete = keeps_alive = False
    parser: HttpResponseParser

    def __init__(self) -> None:
        self.headers: dict[str, str] = {}
        self.chunks: list[bytes] = []
        self.on_body = self.chunks.append

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise _Malformed("bytes follow the response")

    def on_header(self, raw_name: bytes, raw_value: bytes) -> None:
        # Trailers are reported in the same way.
        if not self.status:
            headers, name, value = self.headers, raw_name.decode().lower(), raw_value.decode("latin-1").rstrip(" \t")
            headers[name] = f"{headers[name]}, {value}" if name in headers else value

    def on_headers_complete(self) -> None:
        status = self.parser.get_status_code()
        if status < 100 or status == 101 or self.headers.get("transfer-encoding", "chunked").lower() != "chunked":
            raise _Malformed("its status or transfer encoding is not supported")
        if status < 200:
            self.headers = {}
        else:
            self.status = status
            self.keeps_alive = self.parser.should_keep_alive() and self.parser.get_http_version() == "1.1"

    def on_message_complete(self) -> None:
        self.is_complete = self.status > 0


class RoundTrip:
    """The bytes of one exchange on one connection."""

    def __init__(self, exchange: Exchange, is_kept: bool) -> None:
        self._exchange, self._is_kept = exchange, is_kept
        self._events = _Events()
        self._events.parser = HttpResponseParser(self._events)
        # How many more bytes may arrive without ending the head or adding to the body.
        self._bytes_left = HEAD_BYTES_MAX
        #: Whether the connection can carry another exchange after the response.
        self.is_reusable = False

    def __del__(self) -> None:
        # The parser and its callbacks refer to each other, so only the garbage collector would free them.
        del self._events.parser

    def request(self, timeout_ms: int) -> bytes:
        exchange = self._exchange
        node, content = exchange.node, exchange.content or b""
        kind = f"content-type: {exchange.content_type}\r\n" if content else ""
        token = f"authorization: Bearer {exchange.token}\r\n" if exchange.token and not node.has_user else ""
        return (
            f"{exchange.method} {node.prefix}{exchange.path} HTTP/1.1\r\n{node.head}{token}{kind}"
            f"onceward-timeout-ms: {timeout_ms}\r\ncontent-length: {len(content)}\r\n\r\n"
        ).encode() + content

    def feed(self, data: bytes) -> Outcome | None:
        """Takes what was received, or no bytes for the end of the connection. Returns `None` while more is to come."""
        exchange, events = self._exchange, self._events
        if not data:
            has_no_length = "content-length" not in events.headers and "transfer-encoding" not in events.headers
            return exchange.response() if events.status and has_no_length else self.broken(None)
        try:
            self._parse(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            if not events.is_complete:
                return exchange.failure(Cause.MALFORMED, error)
            events.keeps_alive = False
        if not events.is_complete:
            if events.status and exchange.on_begun is not None:
                exchange.on_begun()
            return None
        # Some proxies send 408 when they close an unused connection.
        if events.status == 408 and self._is_kept:
            return self.broken(None)
        self.is_reusable = events.keeps_alive
        return exchange.response()

    def broken(self, error: BaseException | None) -> Outcome:
        self.is_reusable = False
        is_stale = self._is_kept and self._exchange.status in (0, 408)
        return self._exchange.failure(Cause.STALE if is_stale else Cause.BROKEN, error)

    def _parse(self, data: bytes) -> None:
        while data:
            part, data = data[: self._bytes_left], data[self._bytes_left :]
            self._bytes_left -= len(part)
            try:
                self._events.parser.feed_data(part)
            except HttpParserCallbackError as error:
                # A signal handler may raise during a callback, as for Ctrl-C or a worker's timeout.
                raise error.__context__ or error from None
            finally:
                self._deliver()
            if not self._bytes_left:
                raise _Malformed(f"its head or trailers have more than {HEAD_BYTES_MAX} bytes")

    def _deliver(self) -> None:
        exchange, events = self._exchange, self._events
        if events.status and not exchange.status:
            self._bytes_left = HEAD_BYTES_MAX
            exchange.receive_head(events.status, events.headers)
        if events.chunks:
            self._bytes_left = HEAD_BYTES_MAX
            exchange.receive(b"".join(events.chunks))
            events.chunks.clear()
