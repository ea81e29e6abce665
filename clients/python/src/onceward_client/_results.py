"""The results of `once`, as they are stored and read back.

A result that is plain JSON is stored as such. In any other, each value of a type that JSON lacks becomes an object
`{"$type": name, "value": …}`, and the response has the media type `TYPED`. Reading never imports or looks up a class.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from ._attempts import Stored, body_of, stored_body
from ._plain_json import fields_of

TYPED = "application/vnd.onceward.python+json"

# By name: the type, how to write it, and how to read it. A datetime is also a date, so it comes first.
TYPES: dict[str, tuple[type | tuple[type, ...], Callable[[Any], Any], Callable[[Any], Any]]] = {
    "datetime": (datetime, datetime.isoformat, datetime.fromisoformat),
    "date": (date, date.isoformat, date.fromisoformat),
    "time": (time, time.isoformat, time.fromisoformat),
    "timedelta": (timedelta, lambda span: [span.days, span.seconds, span.microseconds], lambda parts: timedelta(*parts)),
    "decimal": (Decimal, str, Decimal),
    "uuid": (UUID, str, UUID),
    "bytes": ((bytes, bytearray), lambda data: base64.b64encode(data).decode(), base64.b64decode),
    "tuple": (tuple, list, tuple),
    "set": (set, list, set),
    "frozenset": (frozenset, list, frozenset),
    "dict": (Mapping, lambda mapping: [list(pair) for pair in mapping.items()], dict),
}


class Codec:
    """Writes and reads results with the caller's serializer, if there is one."""

    def __init__(self, serializer: Any) -> None:
        self._own: tuple[Callable[[Any], str | bytes], Callable[[str | bytes], Any]] | None
        if serializer is None:
            self._own = None
        elif hasattr(serializer, "model_validate_json"):
            self._own = (lambda model: model.model_dump_json(by_alias=True), serializer.model_validate_json)
        elif hasattr(serializer, "validate_json"):
            self._own = (lambda value: serializer.dump_json(value, by_alias=True).decode(), serializer.validate_json)
        elif hasattr(serializer, "dumps") and hasattr(serializer, "loads"):
            self._own = (serializer.dumps, serializer.loads)
        else:
            raise TypeError("a serializer has dumps and loads, or is a model class or a TypeAdapter of pydantic")

    def write(self, result: Any) -> Stored:
        tags: set[str] = set()
        body = self._own[0](result) if self._own else json.dumps(_tag(result, tags))
        kind = TYPED if tags else "application/json" if isinstance(body, str) else "application/octet-stream"
        return {"status": 200, "headers": {"content-type": kind}} | stored_body(body)

    def read(self, stored: Stored) -> Any:
        if stored.get("headers", {}).get("content-type") == TYPED:
            return json.loads(body_of(stored), object_hook=_untag)
        return (self._own[1] if self._own else json.loads)(body_of(stored))


def _tag(value: Any, tags: set[str]) -> Any:
    value = fields_of(value)
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, list):
        return [_tag(item, tags) for item in value]
    if isinstance(value, Mapping) and "$type" not in value and all(isinstance(key, str) for key in value):
        return {key: _tag(item, tags) for key, item in value.items()}
    for name, (kind, write, _) in TYPES.items():
        if isinstance(value, kind):
            tags.add(name)
            return {"$type": name, "value": _tag(write(value), tags)}
    raise TypeError(f"a {type(value).__name__} can't be stored without a serializer")


def _untag(value: dict[str, Any]) -> Any:
    return TYPES[value["$type"]][2](value["value"]) if "$type" in value else value
