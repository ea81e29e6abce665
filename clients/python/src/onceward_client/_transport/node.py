"""One URL of the cluster, and what this process has seen of it. The URL may lead to several nodes."""

from __future__ import annotations

import base64
import re
from collections.abc import Hashable
from functools import lru_cache

import httpx

from .._clock import monotonic
from .host import shared_host

#: Without `accept-encoding`, a proxy may compress its responses.
HEADERS = {"user-agent": "onceward-client", "accept-encoding": "identity"}
_HOST = re.compile(r"[\w.:%-]+", re.ASCII)


class Node:
    """All times are those of `monotonic`. Threads share them without a lock, because each is only a hint or expires."""

    def __init__(self, text: str, ca: str | None) -> None:
        url = _parse(text)
        #: The URL for httpx, with the user and the password.
        self.url = str(url).rstrip("/")
        is_tls = url.scheme == "https"
        self.host = shared_host(url.raw_host.decode(), url.port or (443 if is_tls else 80), is_tls, ca)
        self.prefix = url.raw_path.decode().rstrip("/")
        #: The URL for logs and errors.
        self.name = f"{url.scheme}://{url.netloc.decode()}{self.prefix}"
        #: The lines that the head of each request has.
        self.head = f"host: {url.netloc.decode()}\r\n" + "".join(f"{name}: {value}\r\n" for name, value in HEADERS.items())
        #: A user and a password in the URL replace the token.
        self.has_user = bool(url.userinfo)
        if self.has_user:
            self.head += f"authorization: Basic {base64.b64encode(f'{url.username}:{url.password}'.encode()).decode()}\r\n"
        #: Until then, calls go through httpx, which follows redirects.
        self.redirects_until = 0.0

        #: When a node last sent a part of a response, on any connection.
        self.alive_at = 0.0
        #: When a call last timed out while nothing arrived.
        self.timed_out_at = 0.0
        #: When a probe last failed for a local reason, such as a lack of file descriptors.
        self.own_failure_at = 0.0
        #: Since when a call that can be batched has waited without any response from the node. It is 0 if none waits.
        self.waiting_since = 0.0
        #: Until then, other nodes are tried first.
        self.avoided_until = 0.0
        #: Whether a call has timed out or was cancelled since `alive_at`. The next call then starts the probes.
        self.is_suspect = False
        #: The longest timeout that has passed since `alive_at`.
        self.silent_for = 0.0
        #: The weight of the probes that have failed since `alive_at`, and when a probe or a call last failed.
        self.misses, self.failed_at = 0, 0.0
        #: The probes renew this time while they run, because a fork or the end of an event loop may lose them.
        self.probed_until = 0.0
        #: When a call last needed the probes.
        self.used_at = 0.0

    def mark_alive(self) -> None:
        self.alive_at, self.is_suspect = monotonic(), False
        self.waiting_since = self.silent_for = self.misses = 0


@lru_cache(1_000)
def shared_node(text: str, ca: str | None, _token_source: Hashable) -> Node:
    """The node that all clients of this process use for a URL. One client's failing token must not fail another's probes."""
    return Node(text, ca)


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
