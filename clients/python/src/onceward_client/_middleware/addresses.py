"""The default key of a limit: the client's address, however a server or a proxy writes it."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping
from functools import lru_cache

_WITH_PORT = re.compile(r"\[([^]]+)\](?::[0-9]*)?|([^:]+|.*\.[0-9]+|(?:[^:]+:){7}[^:]+):[0-9]+")
# Nothing longer is an address, and the cache must stay small.
_CHARACTERS_MAX = 100
_FORWARDING_HEADERS = ("x-forwarded-for", "forwarded", "x-real-ip")
# The keys of requests on a Unix socket. Most servers report no address there, but Waitress and Werkzeug make up a name.
_UNIX_SOCKET = ("unknown", "localhost", "<local>")
# The keys of loopback addresses, and those of private, link-local and shared (100.64.0.0/10) ones.
_LOOPBACK = re.compile(r"127\.|::/64")
_PRIVATE = re.compile(
    r"(10|192\.168|169\.254|172\.(1[6-9]|2\d|3[01])|100\.(6[4-9]|[7-9]\d|1[01]\d|12[0-7]))\.|f([cd].|e[89ab]).:"
)


def address_key(client: str | None) -> str:
    """One customer has all ports of an address, and all addresses of an IPv6 /64. Clients without an address share a bucket."""
    if not client:
        return "unknown"
    return _normalized(client) if ":" in client and len(client) <= _CHARACTERS_MAX else client


def is_untrusted_proxy(key: str, headers: Mapping[str, str]) -> bool:
    """Whether the key of a request's address is that of its proxy, which all of the proxy's clients would share.

    A framework that trusts a proxy takes the address from one of these headers. All loopback addresses count as one, and
    so does a Unix socket.
    """
    key = "127.0.0.1" if key in _UNIX_SOCKET else key
    values = [headers[name] for name in _FORWARDING_HEADERS if name in headers]
    if not values or not ((is_loopback := _LOOPBACK.match(key)) or _PRIVATE.match(key)):
        return False
    named = (address_key(part.strip().removeprefix("for=").strip('"')) for part in re.split("[,;]", ",".join(values).lower()))
    return not any(other == key or (is_loopback and _LOOPBACK.match(other)) for other in named)


@lru_cache(maxsize=4_096)
def _normalized(client: str) -> str:
    found = _WITH_PORT.fullmatch(client)
    host = (found[1] or found[2]) if found else client
    try:
        address = ipaddress.IPv6Address(host.partition("%")[0])
    except ValueError:
        return host
    return str(address.ipv4_mapped or ipaddress.IPv6Network((int(address), 64), strict=False))
