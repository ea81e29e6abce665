"""Multipart bodies. Libraries draw a new boundary for each one, so equal uploads differ in their bytes."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable
from typing import Any

#: The bytes of a body, or else the `form_parts` of one that a framework has already read.
Body = bytes | list[bytes]

_BOUNDARY = re.compile(r'\s*multipart/[^;]*(?:;[^;]*)*?;\s*boundary="?([^";]*[^";\s])', re.IGNORECASE)


def boundary_of(content_type: str) -> str | None:
    """The boundary of a multipart body. `None` for every other body."""
    found = _BOUNDARY.match(content_type)
    return found[1] if found else None


def split(body: bytes, content_type: str) -> list[bytes]:
    """What lies between the boundaries. It is the same for equal uploads."""
    boundary = boundary_of(content_type)
    return [body] if boundary is None else body.split(f"--{boundary}".encode())


def with_fixed_boundary(body: bytes, content_type: str) -> tuple[bytes, str]:
    """Gives a body a boundary that depends only on its content, so that a job that runs twice sends the same bytes."""
    drawn = boundary_of(content_type)
    if drawn is None:
        return body, content_type
    parts = split(body, content_type)
    boundary = digest(parts)
    return f"--{boundary}".encode().join(parts), content_type.replace(drawn, boundary)


def form_parts(fields: Iterable[tuple[str, Any]], describe: Callable[[Any], tuple[Any, Any, Any]]) -> list[bytes]:
    """What tells parsed forms apart. `describe` gives the name, the media type and the stream of an uploaded file."""
    parts = []
    for name, value in fields:
        if isinstance(value, str):
            texts = ["field", name, value]
        else:
            filename, kind, stream = describe(value)
            position, content = stream.tell(), hashlib.sha256()
            stream.seek(0)
            while chunk := stream.read(1 << 16):
                content.update(chunk)
            stream.seek(position)
            texts = ["file", name, str(filename), str(kind), content.hexdigest()]
        parts += [text.encode(errors="backslashreplace") for text in texts]
    return parts


def read_up_to(stream: Any, wanted: float) -> bytes:
    """Returns fewer bytes only at the end of the stream."""
    body = bytearray()
    while len(body) < wanted and (chunk := stream.read(int(min(wanted - len(body), 1 << 20)))):
        body += chunk
    return bytes(body)


def digest(parts: Iterable[bytes]) -> str:
    """SHA-256 in hexadecimal. Each part has its length before it, so that different parts never give the same bytes."""
    return hashlib.sha256(b"".join(len(part).to_bytes(8, "big") + part for part in parts)).hexdigest()
