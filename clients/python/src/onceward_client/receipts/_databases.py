"""Chooses the adapter for the arguments `database` and `transaction`. Only the library that the application uses is imported."""

from __future__ import annotations

import sys
from typing import Any

from .._libraries import is_instance
from ._transaction import CallersTransaction, Transaction

_ASYNCIO = "sqlalchemy.ext.asyncio"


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


def database_of(database: Any, is_async: bool) -> Transaction:
    """For statements that commit by themselves, which also an engine or a sessionmaker can give."""
    if is_instance(database, "sqlalchemy", "Engine"):
        from sqlalchemy.orm import Session

        database = Session(database)
    elif is_instance(database, _ASYNCIO, "AsyncEngine"):
        from sqlalchemy.ext.asyncio import AsyncSession

        database = AsyncSession(database)
    elif is_instance(database, "sqlalchemy.orm", "sessionmaker") or is_instance(database, _ASYNCIO, "async_sessionmaker"):
        database = database()
    elif not (isinstance(database, str) or hasattr(database, "get_bind")):
        allowed = 'an alias of Django like "default", or an engine, a sessionmaker or a session of SQLAlchemy'
        raise TypeError(f"database must be {allowed}, not {database!r}")
    return transaction_of(database, is_async)


def callers_transaction(given: Any, is_async: bool, is_fake: bool) -> CallersTransaction:
    if isinstance(given, str):
        from ._django_callers import CallersBlock

        return CallersBlock(given, is_async)
    is_connection = is_instance(given, "sqlalchemy", "Connection") or is_instance(given, _ASYNCIO, "AsyncConnection")
    if is_connection or hasattr(given, "get_bind"):
        from ._sqlalchemy.callers import CallersConnection

        return CallersConnection(given() if callable(given) else given, is_async, is_fake)
    allowed = 'a session or a connection of SQLAlchemy, or an alias of Django like "default" inside `atomic`'
    raise TypeError(f"transaction must be {allowed}, not a {type(given).__name__}")
