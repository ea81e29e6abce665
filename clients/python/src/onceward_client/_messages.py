"""The webhook messages that a completion publishes. They are checked by a node's rules while the handler can still fail."""

from __future__ import annotations

import re
from typing import Any

from ._nodes import to_bytes, to_json
from ._plain_json import plain_json

MESSAGES_MAX = 16
# The payloads of one completion count together.
PAYLOAD_BYTES_MAX = 1 << 20
PAYLOAD_DEPTH_MAX = 128
EVENT_TYPE = re.compile(r"[a-zA-Z0-9_.-]{1,256}")


class _Message(dict[str, Any]):
    """A message that knows its size, so that adding another doesn't encode it again."""

    payload_bytes: int


def add_message(messages: list[Any], event_type: str, payload: Any) -> None:
    """Appends a message with a copy of the payload. Raises `TypeError` or `ValueError` if a node would refuse it."""
    event_type, payload = plain_json(event_type), plain_json(payload)
    if not isinstance(event_type, str):
        raise TypeError("an event type must be a string, like payment.created")
    if not EVENT_TYPE.fullmatch(event_type):
        raise ValueError("an event type must be 1 to 256 letters, digits, '-', '_' or '.'")
    if not isinstance(payload, dict):
        raise TypeError("a payload must be a JSON object, such as a dict")
    if _depth(payload) > PAYLOAD_DEPTH_MAX:
        raise ValueError(f"a payload must be at most {PAYLOAD_DEPTH_MAX} levels deep")
    if len(messages) >= MESSAGES_MAX:
        raise ValueError(f"a request can publish at most {MESSAGES_MAX} events")
    message = _Message(eventType=event_type, payload=payload)
    message.payload_bytes = len(to_bytes(to_json(payload)))
    size = sum(each.payload_bytes for each in (*messages, message))
    if size > PAYLOAD_BYTES_MAX:
        raise ValueError(f"the payloads of a request must have at most {PAYLOAD_BYTES_MAX} bytes in all, not {size}")
    messages.append(message)


def with_application(account: str, messages: list[Any]) -> list[Any]:
    """Returns the messages as they are sent. A node then creates the account's application if there is none."""
    return [message | {"application": {"name": account, "uid": account}} for message in messages]


def _depth(payload: dict[str, Any]) -> int:
    level: list[Any] = [payload]
    depth = 0
    while level:
        members = (member for each in level for member in (each.values() if isinstance(each, dict) else each))
        level, depth = [member for member in members if isinstance(member, dict | list)], depth + 1
    return depth
