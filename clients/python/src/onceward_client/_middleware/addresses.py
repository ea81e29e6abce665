"""The default key of a limit: the client's address, however a server or a proxy writes it."""

from __future__ import annotations

import ipaddress
import re
from functools import lru_cache

_WITH_PORT = re.compile(r"\[([^]]+)\](?::[0-9]*)?|([^:]+|.*\.[0-9]+|(?:[^:]+:){7}[^:]+):[0-9]+")
# Nothing longer is an address, and the cache must stay small.
_CHARACTERS_MAX = 100


def address_key(client: str | None) -> str:
    """One customer has all ports of an address, and all addresses of an IPv6 /64. Clients without an address share a bucket."""
    if not client:
        return "unknown"
    return _normalized(client) if ":" in client and len(client) <= _CHARACTERS_MAX else client


@lru_cache(maxsize=4_096)
def _normalized(client: str) -> str:
    found = _WITH_PORT.fullmatch(client)
    host = (found[1] or found[2]) if found else client
    try:
        address = ipaddress.IPv6Address(host.partition("%")[0])
    except ValueError:
        return host
    return str(address.ipv4_mapped or ipaddress.IPv6Network((int(address), 64), strict=False))
