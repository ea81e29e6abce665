"""One request to one node, and its outcome: an answer, or the reason why there is none."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import httpx

from .._clock import monotonic
from .failures import OUTAGES, Cause, NoAnswer, is_own_failure
from .node import Node
from .routes import BatchRoute

CHECK_PATH = "/v1/limits/check"
JSON = "application/json"
#: The type of a completion whose first line is JSON, and whose rest is the body of the response.
RAW = "application/octet-stream"
#: With these statuses, a balancer or a node turns a call away without applying it.
SHED = (408, 429)


class Answer:
    """A response, or a line of a batch. Its names are those of `httpx.Response`, which costs far more to make."""

    __slots__ = ("_body", "headers", "is_from_node", "response", "status_code", "url")

    def __init__(self, status_code: int, headers: dict[str, str], body: Any, url: str, is_from_node: bool) -> None:
        self.status_code, self.headers, self.url, self._body = status_code, headers, url, body
        #: A proxy answers without the header `onceward-node`.
        self.is_from_node = is_from_node
        #: Only an exchange through httpx has one.
        self.response: httpx.Response | None = None

    def json(self) -> Any:
        if isinstance(self._body, bytes):
            self._body = json.loads(self._body.decode())
        return self._body


Outcome = Answer | NoAnswer


class Exchange:
    """As a step, it returns its `Outcome`. A wire reports the parts of the answer to it."""

    content_type = JSON
    #: The seconds that the node is asked to wait for another attempt. They are added to the timeout.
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
    #: Gets each piece of an answer in lines, instead of the `Answer`.
    on_lines: Callable[[bytes], None] | None = None
    #: Is called when the answer has begun, and more of it is to come.
    on_begun: Callable[[], None] | None = None

    status = 0
    headers: dict[str, str]
    is_in_lines = False
    #: Whether an answer has begun that is not the error of a proxy.
    is_heard = False
    _pieces: list[bytes]
    _sent_at = 0.0

    def __init__(self, node: Node, method: str, path: str, content: bytes | None, timeout: float) -> None:
        self.node, self.method, self.path, self.content, self.timeout = node, method, path, content, timeout

    def begin(self) -> int:
        """Returns the value of `Onceward-Timeout-Ms`. The node should give up first, because its 503 or 504 tells more."""
        self._sent_at = monotonic()
        return max(int(self.timeout * 800), 1)

    def receive_head(self, status: int, headers: dict[str, str]) -> None:
        self.status, self.headers, self._pieces = status, headers, []
        self.is_in_lines = status == 200 and self.on_lines is not None and "ndjson" in headers.get("content-type", "")
        self._hear()

    def receive(self, piece: bytes) -> None:
        if self.is_in_lines and self.on_lines is not None:
            self._hear()
            self.on_lines(piece)
        else:
            self._pieces.append(piece)

    def _hear(self) -> None:
        if self.status < 500 or "onceward-node" in self.headers:
            self.is_heard = True
            self.node.hear()

    def answer(self) -> Answer:
        body, url = b"".join(self._pieces), self.node.name + self.path
        return Answer(self.status, self.headers, body, url, "onceward-node" in self.headers)

    def failure(self, cause: Cause, error: BaseException | None = None, *, was_sent: bool = True) -> NoAnswer:
        """The outcome without an answer. `cause` is what it looks like on this connection alone."""
        if error is not None and is_own_failure(error):
            cause = Cause.OWN
        elif cause in OUTAGES and self.node.heard_at >= self._sent_at:
            cause = Cause.BUSY
        elif cause is Cause.SILENT:
            self.node.timed_out_at = monotonic()
            # This can't wait for the callers of a batch: by the time that one of them wakes, the node may have answered.
            if not self.is_probe:
                self.node.is_suspect, self.node.silent_for = True, max(self.node.silent_for, self.timeout)
        return NoAnswer(cause, f"{self.node.name}: {cause.value}" + (f" ({error!r})" if error else ""), was_sent)
