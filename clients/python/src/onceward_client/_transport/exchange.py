"""One request to one node, and its outcome: a response, or the reason why there is none."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import httpx

from .._clock import monotonic
from .failures import OUTAGES, Cause, NoResponse, is_own_failure
from .node import Node
from .routes import BatchRoute

CHECK_PATH = "/v1/limits/check"
JSON = "application/json"
#: The type of a completion whose first line is JSON, and whose rest is the body of the response.
RAW = "application/octet-stream"
#: With these statuses, a balancer or a node turns a call away without applying it.
SHED = (408, 429)


class Response:
    """A response, or a line of a batch. Its names are those of `httpx.Response`, which costs far more to make."""

    __slots__ = ("_body", "headers", "httpx_response", "is_from_node", "status_code", "url")

    def __init__(self, status_code: int, headers: dict[str, str], body: Any, url: str, is_from_node: bool) -> None:
        self.status_code, self.headers, self.url, self._body = status_code, headers, url, body
        #: False for a proxy's own response, which lacks the header `onceward-node`.
        self.is_from_node = is_from_node
        #: Only an exchange through httpx has one. With a transport of httpx2, it is of that library.
        self.httpx_response: httpx.Response | None = None

    def json(self) -> Any:
        if isinstance(self._body, bytes):
            self._body = json.loads(self._body.decode())
        return self._body


Outcome = Response | NoResponse


class Exchange:
    """As a step, it returns its `Outcome`. A transport passes it the response's head and chunks."""

    content_type = JSON
    #: The API token, which is set just before the request is sent.
    token: str | None = None
    #: The seconds that the node should wait for another attempt. They are added to the timeout.
    wait = 0.0
    #: It waits behind other calls until this time at most.
    expires_at = 0.0
    #: With it, the request may share a batch with others of its kind.
    batch_route: BatchRoute | None = None
    #: A probe waits behind no other call, and gets a new connection.
    is_probe = False
    #: Whether it is sent again because a kept connection broke.
    is_resent = False
    #: Whether the caller needs an `httpx.Response`.
    needs_httpx = False
    #: Gets the chunks of an NDJSON response as they arrive. The `Response` then has no body.
    on_lines: Callable[[bytes], None] | None = None
    #: Is called when the response has begun, and more of it is to come.
    on_begun: Callable[[], None] | None = None

    status = 0
    headers: dict[str, str]
    is_in_lines = False
    #: Whether a response has begun that shows a node to be alive. A proxy's 5xx doesn't.
    is_alive = False
    _chunks: list[bytes]
    _sent_at = 0.0

    def __init__(self, node: Node, method: str, path: str, content: bytes | None, timeout: float) -> None:
        self.node, self.method, self.path, self.content, self.timeout = node, method, path, content, timeout

    def begin(self) -> int:
        """Returns the value of `Onceward-Timeout-Ms`. The node should give up first, because its 503 or 504 says why."""
        self._sent_at = monotonic()
        return max(int(self.timeout * 800), 1)

    def receive_head(self, status: int, headers: dict[str, str]) -> None:
        self.status, self.headers, self._chunks = status, headers, []
        self.is_in_lines = status == 200 and self.on_lines is not None and "ndjson" in headers.get("content-type", "")
        self._mark_alive()

    def receive(self, chunk: bytes) -> None:
        if self.is_in_lines and self.on_lines is not None:
            self._mark_alive()
            self.on_lines(chunk)
        else:
            self._chunks.append(chunk)

    def _mark_alive(self) -> None:
        if self.status < 500 or "onceward-node" in self.headers:
            self.is_alive = True
            self.node.mark_alive()

    def response(self) -> Response:
        body, url = b"".join(self._chunks), self.node.name + self.path
        return Response(self.status, self.headers, body, url, "onceward-node" in self.headers)

    def failure(self, cause: Cause, error: BaseException | None = None, *, was_sent: bool = True) -> NoResponse:
        """The outcome without a response. `cause` is what it looks like on this connection alone."""
        if error is not None and is_own_failure(error):
            cause = Cause.OWN
        elif cause in OUTAGES and self.node.alive_at >= self._sent_at:
            cause = Cause.BUSY
        elif cause is Cause.SILENT:
            self.node.timed_out_at = monotonic()
            # This can't wait for the callers of a batch: by the time that one of them wakes, the node may have responded.
            if not self.is_probe:
                self.node.is_suspect, self.node.silent_for = True, max(self.node.silent_for, self.timeout)
        return NoResponse(cause, f"{self.node.name}: {cause.value}" + (f" ({error!r})" if error else ""), was_sent)
