"""Chooses the adapter for the option `database`. Only the library that the application uses is imported."""

from __future__ import annotations

import sys
from typing import Any

from ._transaction import Transaction


def check_sqlalchemy() -> None:
    """Raises `RuntimeError` if receipts don't work with its release. It does nothing unless SQLAlchemy is imported."""
    if "sqlalchemy" in sys.modules:
        from ._sqlalchemy.check import check_binding

        check_binding()


def transaction_of(database: Any, is_async: bool, *, is_in_request: bool = False) -> Transaction:
    """In a request, the framework may have opened a transaction, whose end its adapter awaits."""
    if isinstance(database, str):
        from ._django import DjangoTransaction

        return DjangoTransaction(database, is_async, is_in_request)
    if hasattr(database, "get_bind"):
        check_sqlalchemy()
        from ._sqlalchemy import SessionTransaction

        return SessionTransaction(database() if callable(database) else database, is_async, is_in_request)
    raise TypeError(f'database must be an alias of Django like "default", or a session of SQLAlchemy, not {database!r}')
