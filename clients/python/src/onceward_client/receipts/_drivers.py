"""Asks a database's connection or cursor whether it has an open transaction, by the public interfaces of the drivers."""

from __future__ import annotations

import sys
from inspect import isroutine
from types import ModuleType
from typing import Any

from .._libraries import is_instance

# HTTP clients have no transaction, and SQLAlchemy's events tell whether its objects have written.
_NOT_ASKED = {
    "httpx": "Client AsyncClient",
    "httpx2": "Client AsyncClient",
    "sqlalchemy": "Connection Transaction",
    "sqlalchemy.orm": "Session SessionTransaction scoped_session",
    "sqlalchemy.ext.asyncio": "AsyncConnection AsyncTransaction AsyncSession AsyncSessionTransaction async_scoped_session",
}
_IDLE = 0


def has_transaction(value: object) -> bool:
    """A value that can't tell counts as open."""
    if any(is_instance(value, module, name) for module, names in _NOT_ASKED.items() for name in names.split()):
        return False
    try:
        # SQLAlchemy's pool wraps a connection, and a cursor has one.
        answer = _answer_of(getattr(value, "driver_connection", value))
        if answer is None:
            answer = _answer_of(getattr(value, "connection", None))
    except Exception:
        return True
    return answer is not False


def is_driver_loaded() -> bool:
    """Whether the process can have a transaction at all. PEP 249 gives each driver's module the variable `apilevel`."""
    modules = (module for module in sys.modules.copy().values() if issubclass(type(module), ModuleType))
    # An ordinary access would load a lazy module.
    return "asyncpg" in sys.modules or any("apilevel" in object.__getattribute__(module, "__dict__") for module in modules)


def _answer_of(value: Any) -> bool | None:
    """The types of the attributes count, because some objects have every attribute, as pymongo's databases do."""
    if isinstance(status := getattr(getattr(value, "info", None), "transaction_status", None), int):
        return status != _IDLE
    if isroutine(getattr(value, "is_in_transaction", None)):
        return bool(value.is_in_transaction())
    return flag if isinstance(flag := getattr(value, "in_transaction", None), bool) else None
