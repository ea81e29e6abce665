"""Tells objects of httpx from those of its fork httpx2. Both have the same interface, but neither takes the other's objects.

The package depends on httpx, and uses httpx2 for a client or a transport of that library.
"""

import sys
from typing import Any, Protocol

import httpx


class Transport(Protocol):
    """A transport of either library."""

    def handle_request(self, request: Any) -> Any: ...


class AsyncTransport(Protocol):
    async def handle_async_request(self, request: Any) -> Any: ...


def library_of(given: object) -> Any:
    """Returns the module that a client or a transport belongs to."""
    # Whoever has an object of httpx2 has imported it.
    fork = sys.modules.get("httpx2")
    kinds = tuple(getattr(fork, name, ()) for name in ("Client", "AsyncClient", "BaseTransport", "AsyncBaseTransport"))
    return fork if isinstance(given, kinds) else httpx
