"""After `scoped_session.remove()`, a new session would be outside of the receipt. So the work gets the closed one again."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partialmethod
from typing import Any

from sqlalchemy import event
from sqlalchemy.util import ScopedRegistry, ThreadLocalRegistry


@cache
def watch() -> None:
    """A session doesn't know its registry, so this covers all of them."""
    kind: Any
    for kind in ScopedRegistry, ThreadLocalRegistry:
        kind.clear = partialmethod(_clear, kind.clear)


def _clear(registry: Any, clear: Callable[[Any], None]) -> None:
    given = registry() if registry.has() else None
    session: Any = getattr(given, "sync_session", given)
    binding = getattr(session, "_onceward", None)
    if binding is None or not binding.is_at_work:
        clear(registry)
        return
    session.info = registry.createfunc().info
    if isinstance(registry.registry, dict):
        # Whoever uses the session again will also remove it again.
        scope, uses = registry.scopefunc(), list[bool]()
        event.listen(session, "after_transaction_create", lambda *_: uses.append(True), once=True)
        binding.at_end(lambda: uses or registry.registry.pop(scope, None))
