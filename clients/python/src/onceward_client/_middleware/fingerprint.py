"""What makes a request the same as its retry."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import date, time
from decimal import Decimal
from functools import partial
from typing import Any
from urllib.parse import urlencode
from uuid import UUID

from .._calls import Steps, Work
from .._multipart import Body, digest, split
from .._warnings import Warnings
from .messages import Request

BODY_IS_GONE = (
    "the body of this request was read before the idempotency middleware, and not kept, so a retry can't be told from "
    "another request: read it with a method that keeps it, or behind the middleware"
)


def fingerprint_of(
    request: Request, body: Body, scope: str, option: Callable[[Any, bytes], Any] | None, warnings: Warnings
) -> Steps[str]:
    """What `option` returns replaces the query and the body."""
    own = None
    if option is not None:
        try:
            own = yield Work(partial(option, request, _bytes_of(request, body)))
        except Exception as error:
            # A body that can't be parsed should get the handler's own error.
            warnings.once("fingerprint has raised %s, so the query and the body of %r count", type(error).__name__, request.path)
    if own is None or own is False:
        query, parts = request.query, split(body, request.headers.get("content-type", "")) if isinstance(body, bytes) else body
    else:
        query, parts = "", [own if isinstance(own, bytes) else json.dumps(_plain(own), sort_keys=True).encode()]
    return digest([part.encode(errors="backslashreplace") for part in (scope, request.method, request.path, query)] + parts)


def _bytes_of(request: Request, body: Body) -> bytes:
    """Of a form that the framework has parsed, only the `form_parts` are left. They hold all of a form without files."""
    if isinstance(body, bytes):
        return body
    if request.headers.get("content-type", "").lower().startswith("application/x-www-form-urlencoded"):
        return urlencode(list(zip(body[1::3], body[2::3], strict=False))).encode()
    return b"\n".join(body)


def _plain(value: object) -> object:
    """The text of any other object may be the same for all requests, or differ between retries."""
    if isinstance(value, dict):
        # A MultiDict or a QueryDict has a list for each name, and its own `items` gives only one of the values.
        return {str(name): _plain(member) for name, member in dict.items(value)}
    if isinstance(value, list | tuple):
        return [_plain(element) for element in value]
    if isinstance(value, Decimal | UUID | date | time):
        return str(value)
    if value is None or isinstance(value, str | int | float):
        return value
    raise TypeError(f"fingerprint must return a str, bytes or data for JSON, or else None, not a {type(value).__name__}")
