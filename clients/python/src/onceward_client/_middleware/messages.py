"""Requests and responses in the form that the core and the adapters share."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any
from uuid import UUID

#: Names and values as WSGI has them: one character for each byte.
Headers = list[tuple[str, str]]


@dataclass(frozen=True)
class Request:
    """The head of a request. The functions in the options of ASGI and WSGI middleware get it."""

    method: str
    path: str
    query: str
    #: By name in lower case.
    headers: Mapping[str, str] = field(repr=False)
    #: The client's address, as the server reports it.
    client: str | None
    #: The ASGI scope, the WSGI environ, or Django's request.
    raw: Any = field(repr=False)


@dataclass(frozen=True)
class Reply:
    """A response that the middleware sends instead of the handler's."""

    status: int
    headers: Headers
    body: bytes

    def sized_headers(self) -> Headers:
        if self.status in (204, 304):
            return self.headers
        return [*self.headers, ("content-length", str(len(self.body)))]


def problem(status: int, code: str, detail: str, retry_after_ms: int | None = None, reason: str | None = None) -> Reply:
    body = {"type": "about:blank", "title": HTTPStatus(status).phrase, "status": status, "detail": detail, "code": code}
    headers = [("content-type", "application/problem+json")]
    if reason is not None:
        body["reason"] = reason
    if retry_after_ms is not None:
        body["retry_after_ms"] = retry_after_ms
        headers.append(("retry-after", str(max(-(-retry_after_ms // 1000), 1))))
    return Reply(status, headers, json.dumps(body).encode())


def too_many(reason: str | None, limit: int, wait_ms: int | None) -> Reply:
    causes = {
        "rate": f"the rate limit of {limit} is used up",
        "quota": f"the quota of {limit} is used up",
        "slots": f"all {limit} slots are in use",
        "no_plan": "the key has no plan, or is blocked",
        "banned": "the key is banned",
    }
    return problem(429, "rate_limited", f"{causes.get(reason or '', 'too many requests')}; {_advice(wait_ms)}", wait_ms, reason)


def _advice(wait_ms: int | None) -> str:
    if wait_ms is None:
        return "asking again does not help"
    for unit_ms, unit in [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes"), (1_000, "seconds")]:
        if wait_ms >= 2 * unit_ms:
            return f"ask again in about {round(wait_ms / unit_ms)} {unit}"
    return f"ask again in {wait_ms} ms"


def invalid(detail: str) -> Reply:
    return problem(400, "invalid_request", detail)


def unavailable(why: str) -> Reply:
    return problem(503, "unavailable", f"not applied: {why}", 1000)


def name_of(value: object, option: str) -> str | None:
    """What an option's function returned, as text. The text of any other object may change, or be the same for all."""
    if type(value) is str:
        return value or None
    # An expression like `user.is_authenticated and user.pk` gives false for a stranger.
    if value is None or value is False:
        return None
    if isinstance(value, str | int | UUID) and value is not True:
        return str(value) or None
    raise TypeError(f"{option} must be a str, an int or a UUID, or else None or False for none, not a {type(value).__name__}")


def hashed(secret: str | None) -> str | None:
    """A name for whoever has this secret, so that an API key is stored nowhere. `None` stays `None`.

    It is not the hash of a gate's account, which `onceward gate account` names.
    """
    return hashlib.sha256(secret.encode(errors="backslashreplace")).hexdigest()[:32] if secret else None
