"""Verifies a Standard Webhook, and runs a handler once for its id."""

from __future__ import annotations

import base64
import binascii
import hmac
import inspect
import json
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Protocol

from ._calls import Steps
from ._nodes import Nodes
from ._once import Once

#: The specification recommends five minutes.
TOLERANCE = 300
#: People can make senders repeat a webhook for weeks. If a process dies in its handler, the sender's retry runs it again.
OPTIONS: dict[str, Any] = {"ttl": 30 * 86_400, "on_lease_expiry": "takeover"}


class Unverified(Exception):
    """The request is not signed with the secret, or is too old. Respond with 401."""


class Headers(Protocol):
    def items(self) -> Any: ...


def handle_webhook(
    nodes: Nodes,
    sender: str,
    secret: str | Sequence[str],
    headers: Headers,
    body: bytes | str,
    handler: Callable[..., Any],
    lease: float,
    renew_for: float,
) -> Steps[bool]:
    if not isinstance(body, (bytes, bytearray, str)):
        raise TypeError("the body must be the raw bytes of the request, because they are what is signed")
    raw = body.encode() if isinstance(body, str) else bytes(body)
    webhook_id = _verified_id([_key(each) for each in ([secret] if isinstance(secret, str) else secret)], headers, raw)
    event = json.loads(raw)
    if _takes_event_type(handler):
        types = (value for name, value in headers.items() if name.lower() == "onceward-event-type")
        handler = partial(handler, event_type=next(types, None))

    def work() -> Any:
        result = handler(event)
        return _without_result(result) if inspect.isawaitable(result) else None

    once = Once(nodes, sender, webhook_id, work, lease=lease, renew_for=renew_for, not_done=Exception, **OPTIONS)
    return not (yield from once.steps()).replayed


def _takes_event_type(handler: Callable[..., Any]) -> bool:
    """Whether it has a parameter with that name, besides the one for the payload."""
    try:
        signature = inspect.signature(handler)
        return signature.bind(None, event_type=True).arguments.get("event_type") is True
    except (TypeError, ValueError):
        return False


async def _without_result(running: Awaitable[Any]) -> None:
    await running


def _key(secret: str) -> bytes:
    text = secret.strip().removeprefix("whsec_")
    try:
        key = base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    except binascii.Error:
        key = b""
    if not key:
        raise ValueError("the secret must be base64, with or without whsec_ before it")
    return key


def _verified_id(keys: list[bytes], headers: Headers, body: bytes) -> str:
    given: dict[str, str] = {name.lower(): value for name, value in headers.items()}
    if "webhook-challenge" in given:
        raise Unverified("the request has a webhook-challenge, so it is no event; respond to that first")
    prefix = "webhook" if "webhook-id" in given else "svix"
    webhook_id, timestamp, signatures = (given.get(f"{prefix}-{name}", "") for name in ("id", "timestamp", "signature"))
    if not (webhook_id and signatures and timestamp.isascii() and timestamp.isdigit() and len(timestamp) < 20):
        raise Unverified("the request lacks webhook-id, webhook-timestamp or webhook-signature")
    signed = f"{webhook_id}.{timestamp}.".encode(errors="replace") + body
    expected = [b"v1," + base64.b64encode(hmac.digest(key, signed, "sha256")) for key in keys]
    if not any(hmac.compare_digest(one, other) for one in signatures.encode(errors="replace").split() for other in expected):
        raise Unverified("the signature doesn't fit the secret")
    if abs(time.time() - int(timestamp)) > TOLERANCE:
        raise Unverified("the signature is right, but its time is more than five minutes from this clock")
    return webhook_id
