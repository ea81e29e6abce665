"""Responses of handlers: as they are kept under a key, and as they are replayed."""

from __future__ import annotations

from contextlib import suppress

from .._attempts import BODY_BYTES_MAX, NOT_KEPT, Stored, body_of, not_kept, stored_body
from .messages import Headers, Reply, problem

# These headers are for one client, one connection or one moment.
UNKEPT = {
    "connection",
    "content-length",
    "date",
    "keep-alive",
    "set-cookie",
    "traceparent",
    "tracestate",
    "trailer",
    "transfer-encoding",
    "x-request-id",
}
UNKEPT_PREFIXES = ("onceward-", "ratelimit")
# JSON has only text. If a header is not UTF-8, the values of all are stored as Latin-1, and this header says so.
LATIN1 = "onceward-latin1"


def to_stored(status: int, headers: Headers, body: bytes) -> Stored:
    """`body` may be cut off once it is too large to keep."""
    if len(body) > BODY_BYTES_MAX:
        return not_kept(status)
    kept: dict[str, list[str]] = {}
    for name, value in headers:
        if _is_kept(name):
            kept.setdefault(name.lower(), []).append(value)
    try:
        kept = {name: [value.encode("latin-1").decode() for value in values] for name, values in kept.items()}
    except UnicodeDecodeError:
        kept[LATIN1] = ["true"]
    except UnicodeEncodeError:
        return not_kept(status)
    text: str | bytes = body
    with suppress(UnicodeError):
        text = body.decode()
    return {"status": status, "headers": kept} | stored_body(text)


def replay(stored: Stored) -> Reply:
    """The response that a retry gets."""
    if NOT_KEPT in stored["headers"]:
        detail = "the first request with this Idempotency-Key was answered, and its answer could not be kept"
        return problem(409, "answer_not_kept", detail)
    headers = [
        (name.lower(), value if LATIN1 in stored["headers"] else value.encode().decode("latin-1"))
        for name, values in stored["headers"].items()
        for value in ([values] if isinstance(values, str) else values)
        # A person may have settled the key with any headers.
        if _is_kept(name) and name.lower() != "cache-control"
    ]
    headers += [("cache-control", "no-store"), ("idempotent-replayed", "true")]
    body = body_of(stored)
    return Reply(stored["status"], headers, body.encode() if isinstance(body, str) else body)


def _is_kept(name: str) -> bool:
    return name.lower() not in UNKEPT and not name.lower().startswith(UNKEPT_PREFIXES)
