"""Asks a database's connection or cursor whether it has an open transaction, by the public interfaces of the drivers."""

from __future__ import annotations

import asyncio
import sys
from contextlib import closing, suppress
from inspect import isroutine
from types import ModuleType
from typing import Any

from .._libraries import is_instance

# Pools and HTTP clients have no transaction, and SQLAlchemy's events tell whether its objects have written.
_NOT_ASKED = {
    "aiohttp": "ClientSession",
    "asyncpg": "Pool",
    "httpx": "Client AsyncClient",
    "httpx2": "Client AsyncClient",
    "psycopg_pool": "ConnectionPool AsyncConnectionPool",
    "requests": "Session",
    "sqlalchemy": "Engine Connection Transaction",
    "sqlalchemy.orm": "Session SessionTransaction scoped_session sessionmaker",
    "sqlalchemy.ext.asyncio": "AsyncEngine AsyncConnection AsyncTransaction AsyncSession AsyncSessionTransaction "
    "async_scoped_session async_sessionmaker",
}
_IDLE = 0
# A transaction gets its id with its first write.
_HAS_WRITTEN = "SELECT 1 WHERE txid_current_if_assigned() IS NOT NULL"


def has_transaction(value: object) -> bool | None:
    """`None` if the value can't tell."""
    if any(is_instance(value, module, name) for module, names in _NOT_ASKED.items() for name in names.split()):
        return False
    for module in "redis", "redis.asyncio":
        if is_instance(value, module, "Redis") and not is_instance(value, f"{module}.client", "Pipeline"):
            return False
    try:
        # SQLAlchemy's pool wraps a connection, and a cursor has one.
        answer = _answer_of(getattr(value, "driver_connection", value))
        return _answer_of(getattr(value, "connection", None)) if answer is None else answer
    except Exception:
        return None


def has_written(connection: Any) -> bool:
    """Asks PostgreSQL about the open transaction of a blocking driver."""
    with closing(connection.cursor()) as cursor:
        cursor.execute(_HAS_WRITTEN)
        return bool(cursor.fetchall())


async def has_only_read(value: Any) -> bool:
    """Whether it is a connection or cursor of psycopg, which also begins a transaction to read, and that hasn't written."""
    value = getattr(value, "driver_connection", value)
    connection = getattr(value, "connection", value)
    with suppress(Exception):
        if is_instance(connection, "psycopg", "AsyncConnection"):
            return not await (await connection.execute(_HAS_WRITTEN)).fetchall()
        if is_instance(connection, "psycopg", "Connection") or is_instance(connection, "psycopg2.extensions", "connection"):
            return not await asyncio.to_thread(has_written, connection)
    return False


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
