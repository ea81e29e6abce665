"""The options of the idempotency middleware: their types, their defaults and their checks."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, TypedDict

from .._attempts import lease_expiry
from .._nodes import Nodes
from .._warnings import Warnings
from ..receipts._databases import check_sqlalchemy, transaction_of
from . import cors
from .messages import name_of
from .options import ARGUMENTS, check_flag, check_function, check_header_name, check_statuses, is_function, is_number


class IdempotencyOptions(TypedDict, total=False):
    """docs/middleware.md explains them."""

    when: Callable[[Any], Any]
    scope: str
    required: bool
    key_header: str
    fingerprint: Callable[[Any, bytes], Any]
    lease: float
    ttl: float
    wait: float
    on_lease_expiry: Literal["hold", "takeover"]
    frees: Collection[int]
    max_body_bytes: int
    database: Any


@dataclass(eq=False)
class KeySettings:
    """The checked options of one middleware or decorator."""

    nodes: Nodes
    #: The CORS layer that the middleware's own responses would miss.
    layer: cors.Layer | None
    account: Callable[[Any], Any]
    when: Callable[[Any], Any] | None = None
    scope: str = ""
    required: bool = False
    key_header: str = "Idempotency-Key"
    fingerprint: Callable[[Any, bytes], Any] | None = None
    lease: float = 30.0
    ttl: float = 86_400.0
    wait: float = 5.0
    on_lease_expiry: str | None = None
    frees: Collection[int] = (401, 429)
    max_body_bytes: int = 1 << 20
    database: Any = None
    #: The options as the application has given them, before an adapter has wrapped their functions.
    given: Mapping[str, Any] = field(default_factory=dict)
    warnings: Warnings = field(default_factory=Warnings)

    def __post_init__(self) -> None:
        check_function("account", self.account)
        if self.when is not None:
            check_function("when", self.when)
        if self.fingerprint is not None:
            check_function("fingerprint", self.fingerprint, ARGUMENTS["fingerprint"])
        check_header_name("key_header", self.key_header)
        check_flag("required", self.required)
        check_statuses("frees", self.frees)
        self.scope = name_of(self.scope, "scope") or ""
        self.on_lease_expiry = lease_expiry(self.on_lease_expiry, self.database is not None)
        if isinstance(self.database, str):
            transaction_of(self.database, self.nodes.is_async)
        elif is_function(self.database):
            check_function("database", self.database)
        elif not (self.database is None or callable(self.database)):
            raise TypeError("database must be an alias of Django, a scoped_session, or a function for the session of a request")
        if callable(self.database):
            check_sqlalchemy()
        if not (is_number(self.lease, 0.1, 3_600) and is_number(self.ttl, 1, 365 * 86_400)):
            raise ValueError("lease must be 0.1 to 3600 seconds, and ttl 1 to 31536000 seconds")
        if not (is_number(self.wait, 0) and is_number(self.max_body_bytes, 0)):
            raise ValueError("wait must be 0 or more seconds, and max_body_bytes 0 or more bytes")

    def compared(self) -> dict[str, Any]:
        """The options in which two layers on one request must agree."""
        names = ("scope", "lease", "ttl", "wait", "on_lease_expiry", "max_body_bytes")
        functions = {name: self.given.get(name) for name in ("database", "fingerprint")}
        plain = {name: getattr(self, name) for name in names}
        return functions | plain | {"key_header": self.key_header.lower(), "frees": set(self.frees)}
