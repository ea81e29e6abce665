"""Receipts rely on private names of SQLAlchemy, which any minor version may change."""

from __future__ import annotations

import re
import sys
from functools import cache

from .._internals import check_internals
from .._log import log

NEWEST_TESTED = (2, 1)


def check_sqlalchemy() -> None:
    """It does nothing unless the application has imported SQLAlchemy."""
    check_internals("sqlalchemy")
    _check(getattr(sys.modules.get("sqlalchemy"), "__version__", ""))


@cache
def _check(version: str) -> None:
    if tuple(map(int, re.findall(r"\d+", version)[:2])) > NEWEST_TESTED:
        advice = "upgrade onceward-client, or use SQLAlchemy %d.%d"
        log.warning(f"receipts are not tested with SQLAlchemy %s, and rely on its internals: {advice}", version, *NEWEST_TESTED)
