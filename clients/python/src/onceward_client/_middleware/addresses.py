"""The default key of a limit: the client's address, however a server or a proxy writes it."""

from __future__ import annotations

import re
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, IPv6Network

Address = IPv4Address | IPv6Address

_WITH_PORT = re.compile(r"\[([^]]+)\](?::[0-9]*)?|([^:]+|.*\.[0-9]+|(?:[^:]+:){7}[^:]+):[0-9]+")
# Nothing longer is an address, and the cache must stay small.
_CHARACTERS_MAX = 100
# The keys of loopback addresses, and those of private, link-local and shared (100.64.0.0/10) ones.
_LOOPBACK = re.compile(r"127\.|::/64")
_PRIVATE = re.compile(
    r"(10|192\.168|169\.254|172\.(1[6-9]|2\d|3[01])|100\.(6[4-9]|[7-9]\d|1[01]\d|12[0-7]))\.|f([cd].|e[89ab]).:"
)


def address_key(client: str | None) -> str:
    """One customer has all ports of an address, and all addresses of an IPv6 /64. Clients without an address share a bucket."""
    if not client:
        return "unknown"
    return _normalized(client) if (":" in client or "[" in client) and len(client) <= _CHARACTERS_MAX else client


def is_private(key: str) -> bool:
    return bool(_LOOPBACK.match(key) or _PRIVATE.match(key))


def is_same_host(key: str, other: str) -> bool:
    """All loopback addresses count as one."""
    return key == other or bool(_LOOPBACK.match(key) and _LOOPBACK.match(other))


def parse_address(text: str) -> Address | None:
    """Drops a port, brackets and a zone. Returns `None` for anything but an IP address."""
    return _parsed(text) if len(text) <= _CHARACTERS_MAX else None


def _host(text: str) -> str:
    found = _WITH_PORT.fullmatch(text)
    return (found[1] or found[2]) if found else text


@lru_cache(maxsize=4_096)
def _parsed(text: str) -> Address | None:
    host = _host(text)
    try:
        if ":" not in host:
            return IPv4Address(host)
        address = IPv6Address(host.partition("%")[0])
    except ValueError:
        return None
    return address.ipv4_mapped or address


@lru_cache(maxsize=4_096)
def _normalized(client: str) -> str:
    address = _parsed(client)
    return str(IPv6Network((int(address), 64), strict=False) if isinstance(address, IPv6Address) else address or _host(client))
