"""The address of a node, and what a client has seen of its health."""

from __future__ import annotations

import base64
import re
import socket
from typing import Any

import httpx

_HOST = re.compile(r"[\w.:%-]+", re.ASCII)


class Node:
    """All times are those of `time.monotonic`. Threads share them without a lock, because each is only a hint or expires."""

    def __init__(self, text: str, token: str | None) -> None:
        url = _parse(text)
        #: The URL for httpx, with the user and the password.
        self.url = str(url).rstrip("/")
        self.host, self.is_tls = url.raw_host.decode(), url.scheme == "https"
        self.port = url.port or (443 if self.is_tls else 80)
        self.prefix = url.raw_path.decode().rstrip("/")
        #: The URL for logs and errors.
        self.name = f"{url.scheme}://{url.netloc.decode()}{self.prefix}"
        #: The lines that the head of each request has.
        self.head = f"host: {url.netloc.decode()}\r\nuser-agent: onceward-client\r\n"
        if url.userinfo:
            self.head += f"authorization: Basic {base64.b64encode(f'{url.username}:{url.password}'.encode()).decode()}\r\n"
        elif token:
            self.head += f"authorization: Bearer {token}\r\n"
        #: The address that took the last connection.
        self.address: Any = None

        #: When the node last sent a part of an answer, on any connection.
        self.heard_at = 0.0
        #: Since when a check has waited for the node without hearing of it. It is 0 if none waits.
        self.waiting_since = 0.0
        #: Until then, other nodes are asked first.
        self.avoided_until = 0.0
        #: Until then, a probe in the background waits for the node.
        self.probed_until = 0.0
        #: Until then, a probe vouches that the node has been silent for `silent_for` seconds.
        self.silent_until = 0.0
        self.silent_for = 0.0

    def addresses(self, flags: int = 0) -> list[tuple[socket.AddressFamily, Any]]:
        """Looks the host up, which blocks. The address that has worked comes first."""
        found = socket.getaddrinfo(self.host.encode(), self.port, type=socket.SOCK_STREAM, flags=flags)
        return sorted(((family, address) for family, _, _, _, address in found), key=lambda pair: pair[1] != self.address)


def _parse(text: str) -> httpx.URL:
    advice = "a node is a URL like http://localhost:4001 or https://onceward.example.com"
    if not isinstance(text, str):
        raise TypeError(f"{advice}, not a {type(text).__name__}")
    text = text.strip()
    try:
        url = httpx.URL(text if "://" in text else f"http://{text}")
        is_valid = (
            url.scheme in ("http", "https")
            and _HOST.fullmatch(url.raw_host.decode())
            and (url.port is None or 0 < url.port < 65_536)
            and not re.search(r"[\s?#]|://.*://|^https?:?/(?!/)|^https?//", text)
        )
    except (httpx.InvalidURL, UnicodeError):
        is_valid = False
    if not is_valid:
        raise ValueError(f"{advice}, not {re.sub(r'[^/]*@', '', text)!r}")
    return url
