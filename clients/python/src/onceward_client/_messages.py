"""The webhook messages that are published later. They are checked by a node's rules while the caller can still fail."""

from __future__ import annotations

import re
from typing import Any

from ._nodes import as_name, to_bytes, to_json
from ._plain_json import plain_json

MESSAGES_MAX = 16
# The payloads of one completion count together.
PAYLOAD_BYTES_MAX = 1 << 20
PAYLOAD_DEPTH_MAX = 128
EVENT_TYPE = re.compile(r"[a-zA-Z0-9_.-]{1,256}")
ACCOUNT_BYTES_MAX = 255


class _Message(dict[str, Any]):
    """A message that knows its size, so that adding another doesn't encode it again."""

    payload_bytes: int


def add_message(messages: list[Any], event_type: str, payload: Any) -> None:
    """Appends a message to those of a request. Raises `TypeError` or `ValueError` if a node would refuse them."""
    message = checked_message(event_type, payload)
    if len(messages) >= MESSAGES_MAX:
        raise ValueError(f"a request can publish at most {MESSAGES_MAX} events")
    size = sum(each.payload_bytes for each in (*messages, message))
    if size > PAYLOAD_BYTES_MAX:
        raise ValueError(f"the payloads of a request must have at most {PAYLOAD_BYTES_MAX} bytes in all, not {size}")
    messages.append(message)


def checked_message(event_type: str, payload: Any) -> _Message:
    """The message has a copy of the payload."""
    event_type, payload = plain_json(event_type), plain_json(payload)
    if not isinstance(event_type, str):
        raise TypeError("an event type must be a string, like payment.created")
    if not EVENT_TYPE.fullmatch(event_type):
        raise ValueError("an event type must be 1 to 256 letters, digits, '-', '_' or '.'")
    if not isinstance(payload, dict):
        raise TypeError("a payload must be a JSON object, such as a dict")
    if _depth(payload) > PAYLOAD_DEPTH_MAX:
        raise ValueError(f"a payload must be at most {PAYLOAD_DEPTH_MAX} levels deep")
    message = _Message(eventType=event_type, payload=payload)
    message.payload_bytes = size = len(to_bytes(to_json(payload)))
    if size > PAYLOAD_BYTES_MAX:
        raise ValueError(f"a payload must have at most {PAYLOAD_BYTES_MAX} bytes, not {size}")
    return message


def checked_account(account: Any) -> str:
    if not isinstance(name := as_name(account), str):
        raise TypeError("an event's recipient must be a string, an integer or a UUID")
    if re.search(r"[\0-\x1f\x7f-\x9f\ud800-\udfff]", name) or not 1 <= len(name.encode()) <= ACCOUNT_BYTES_MAX:
        raise ValueError(f"an event's recipient must be 1 to {ACCOUNT_BYTES_MAX} bytes without control characters")
    return str.__str__(name)


def checked_event_id(event_id: Any) -> str | None:
    if not isinstance(name := as_name(event_id), str | None):
        raise TypeError("an event's id must be a string, an integer or a UUID")
    if name and not EVENT_TYPE.fullmatch(name):
        raise ValueError("an event's id must be 1 to 256 letters, digits, '-', '_' or '.'")
    return name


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
