"""The libraries that the client works with, but doesn't depend on. docs/internals/python-internals.md says what it needs."""

from __future__ import annotations

import sys


def is_instance(value: object, module: str, name: str) -> bool:
    """`isinstance` for a library's public class. It imports nothing, because without the module there are no instances."""
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def unsupported(library: str, ability: str) -> RuntimeError:
    """The error of a setup whose check has found that a library behaves differently."""
    return RuntimeError(
        f"onceward-client can't {ability} with this release of {library}: upgrade onceward-client, or go back to the release "
        f"of {library} that you had before"
    )
