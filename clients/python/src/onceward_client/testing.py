"""A cluster in memory, for the tests of services that use Onceward."""

from __future__ import annotations

import json
import threading
from typing import Any
from urllib.parse import unquote

import httpx

from ._fake.node import FakeNode
from ._transport.exchange import RAW


class FakeCluster(httpx.BaseTransport, httpx.AsyncBaseTransport):
    """Answers limits, idempotency keys and messages as a node does, but its buckets don't refill.

    If it accepts what a node refuses, it logs a warning.
    """

    _is_fake_cluster = True

    def __init__(self) -> None:
        self._node = FakeNode()
        #: The messages that were published, by application: their event types and payloads.
        self.messages: dict[str, list[tuple[str, Any]]] = self._node.messages
        self._lock = threading.Lock()

    def reset(self) -> None:
        """Fills all buckets, and forgets leases, assignments, idempotency keys and messages. The limits of the policies stay."""
        with self._lock:
            self._node.messages = self.messages
            self._node.reset()

    def limit(self, policy: str, tokens: int) -> None:
        """Each key of the policy gets this many tokens. A policy without a limit admits everything."""
        self._node.policies.specs.setdefault(policy, {})["burst"] = tokens

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        path = request.url.raw_path.decode().split("?")[0]
        if request.headers.get("content-type") == RAW:
            return httpx.Response(415)
        body = json.loads(request.content) if request.content else dict(request.url.params)
        with self._lock:
            self._node.messages = self.messages
            if path == "/v1/limits/batch":
                return self._batch("limits", [{"check": check} for check in body["requests"]])
            if path == "/v1/idempotency-batch":
                return self._batch("idempotency", body["requests"])
            status, answer, headers = self._node.answer([request.method, *map(unquote, path.split("/")[1:])], body)
        return httpx.Response(status, headers=headers, json=None if status == 204 else answer)

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        return self.handle_request(request)

    def _batch(self, area: str, requests: list[dict[str, Any]]) -> httpx.Response:
        lines = []
        for index, request in enumerate(requests):
            [(operation, body)] = request.items()
            status, answer, headers = self._node.answer(["POST", "v1", area, operation], body)
            lines.append(json.dumps(answer | {"index": index, "status": status, "headers": headers}) + "\n")
        return httpx.Response(200, headers={"content-type": "application/x-ndjson"}, content="".join(lines))
