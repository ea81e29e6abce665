"""Calls to the nodes. Each is retried on one node after the other until it gets a final response."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import httpx

from ._calls import Send, Steps, repeat
from ._connections import Stop
from ._leaders import Leaders

# How long to wait for one node, which may be frozen or cut off.
TRY_MAX = 2.5
# The longest backoff. A cluster has new leaders within seconds.
BACKOFF_MAX = 2.0
# How many leases that may not exist are given back at once. In an outage, each request has one.
DOUBTS_MAX = 100


@dataclass
class Call:
    method: str
    path: str
    body: Any = None
    #: Calls about the same thing go to the node that leads it.
    about: tuple[str, ...] = ()
    #: The seconds that the node is asked to wait for another attempt. Each try may take that much longer.
    wait: float = 0.0
    #: It is true while a try may have taken effect without a final response.
    unclear: bool = False
    #: How often it was sent.
    tries: int = 0

    def __post_init__(self) -> None:
        # Every try sends the same bytes, even if the caller changes its objects meanwhile.
        self.content = None if self.body is None else _json(self.body)


class Nodes:
    def __init__(self, urls: Sequence[str], deadline: float, start: Callable[[Steps[Any]], Stop]) -> None:
        if isinstance(urls, str):
            urls = [urls]
        if not urls:
            raise ValueError("name at least one node")
        self.urls = [url.rstrip("/") for url in urls]
        self.deadline = deadline
        #: Takes steps in the background.
        self.start = start
        self.leaders = Leaders(len(urls))
        self.doubts = threading.Semaphore(DOUBTS_MAX)

    def ask(self, call: Call, deadline: float | None = None) -> Steps[httpx.Response]:
        first = self.leaders.first(call.about)

        def send(tries: int, left: float) -> Steps[httpx.Response]:
            return self.try_node(first + tries, call, min(max(left - call.wait, 0.001), TRY_MAX))

        seconds = (self.deadline if deadline is None else deadline) + call.wait
        return repeat(send, lambda answer: answer.status_code < 500, seconds, len(self.urls), BACKOFF_MAX)

    def try_node(self, index: int, call: Call, timeout: float) -> Steps[httpx.Response]:
        """Sends the call once. An index beyond the last node begins again at the first."""
        index %= len(self.urls)
        # The node should give up first, because its 503 or 504 tells more than no answer.
        headers = {"onceward-timeout-ms": str(max(int(timeout * 800), 1))}
        if call.content is not None:
            headers["content-type"] = "application/json"
        options = {"content": call.content, "headers": headers, "timeout": timeout + call.wait}
        call.tries += 1
        was_unclear, call.unclear = call.unclear, True
        try:
            answer: httpx.Response = yield Send(call.method, self.urls[index] + call.path, options)
        except (httpx.ConnectError, httpx.ConnectTimeout):
            call.unclear = was_unclear
            raise
        if answer.status_code < 500:
            call.unclear = False
            self.leaders.learn(call.about, index, answer)
        elif answer.status_code == 503:
            call.unclear = was_unclear
        return answer


def _json(body: Any) -> bytes:
    # A lone surrogate becomes an escape, which the node refuses with its reason.
    return json.dumps(body, ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode(errors="backslashreplace")
