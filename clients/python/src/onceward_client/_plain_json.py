"""Python's values as JSON that any receiver can read."""

from __future__ import annotations

import dataclasses
import json
from datetime import date, time
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID


def fields_of(value: Any) -> Any:
    """The data of a model, a dataclass or an enum member. Every other value stays as it is."""
    if isinstance(value, type):
        return value
    if isinstance(value, Enum):
        return value.value
    if hasattr(type(value), "model_dump"):
        return value.model_dump(mode="json", by_alias=True)
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return value


def plain_json(payload: Any) -> Any:
    """A copy of an event's payload that any receiver can read: times, decimals and UUIDs become strings."""

    def convert(value: Any) -> Any:
        if isinstance(value, date | time):
            return value.isoformat()
        if isinstance(value, Decimal | UUID):
            return str(value)
        if (fields := fields_of(value)) is not value:
            return fields
        raise TypeError(f"a {type(value).__name__} can't be written as JSON")

    return json.loads(json.dumps(payload, default=convert, allow_nan=False))
