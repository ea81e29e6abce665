"""Finds the client of a request that proxies may have forwarded. "Behind a proxy" in docs/middleware.md has the rules.

Each proxy appends its peer to `X-Forwarded-For`, so only the entries on the right can be believed. If the client can't be told,
the request gets 503: a guess would let all clients share a bucket, or let each choose its own.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Mapping
from typing import Any

from .._proxies import Network, Proxies
from .._warnings import Warnings
from . import asgi_messages, environ
from .addresses import Address, address_key, is_private, is_same_host, parse_address
from .messages import Request

_FORWARDING_HEADERS = ("x-forwarded-for", "forwarded", "x-real-ip")
# Most servers report no address on a Unix socket, but Waitress and Werkzeug make up a name.
_UNIX_SOCKET = ("unknown", "localhost", "<local>")
_ADVICE = (
    "set the client's option proxies, or ONCEWARD_PROXIES, to the number of proxies in front of the app or to their address "
    "ranges, and let each proxy append to X-Forwarded-For"
)
_UNTRUSTED = "a proxy has forwarded the request, and all of its clients would share one limit"
_FORGEABLE = "the server believes the X-Forwarded-For of every sender, so a client could choose its address"
_MISSING = "X-Forwarded-For has no IP address where proxies expects the client's"
_NOT_FORWARDED = (
    "a request has no X-Forwarded-For although proxies is set. Unless it came directly, as a health check does, all clients of "
    "your proxy share one limit: let the proxy append to that header"
)
_warnings = Warnings()


class UnknownAddress(Exception):
    """The client's address can't be told. A limit responds with 503 if one of its functions raises this."""

    def __str__(self) -> str:
        return f"the client's address is unknown, because {self.args[0]}: {_ADVICE}"


def client_address(request: Any, proxies: Proxies) -> str:
    """Returns the key of the client's address. `request` is the middleware's, or that of Starlette, Flask or Django."""
    head = request if isinstance(request, Request) else _head_of(request)
    reported = head.client
    if proxies is not None:
        # Werkzeug's ProxyFix keeps the socket's peer there.
        reported = _variables(head).get("werkzeug.proxy_fix.orig", {}).get("REMOTE_ADDR", reported)
    key = address_key(reported)
    if head.headers.keys().isdisjoint(_FORWARDING_HEADERS):
        if isinstance(proxies, int) and proxies > 0:
            _warnings.once(_NOT_FORWARDED)
        return key
    entries = [entry for part in head.headers.get("x-forwarded-for", "").split(",") if (entry := part.strip())]
    if proxies == 0:
        if entries and _believes_every_sender(head):
            raise UnknownAddress(_FORGEABLE)
        return key
    if isinstance(proxies, int):
        return _entry(entries, len(entries) - proxies)
    if proxies is not None and (index := _index_by_ranges(reported or "", entries, proxies)) is not None:
        return _entry(entries, index)
    _check_reported(head, reported or "", entries)
    return key


def _head_of(request: Any) -> Request:
    if hasattr(request, "META"):
        headers = {name: request.headers[name] for name in _FORWARDING_HEADERS if name in request.headers}
        return Request(request.method, request.path, "", headers, request.META.get("REMOTE_ADDR"), request)
    if hasattr(request, "environ"):
        return environ.request_of(request.environ)
    if hasattr(request, "scope"):
        return asgi_messages.request_of(request.scope)
    raise TypeError(f"client_address needs the request that a key function gets, not a {type(request).__name__}")


def _variables(head: Request) -> Mapping[str, Any]:
    """The ASGI scope, the WSGI environ, or Django's `META`."""
    return head.raw if isinstance(head.raw, Mapping) else head.raw.META


def _entry(entries: list[str], index: int) -> str:
    if index < 0 or parse_address(entries[index]) is None:
        raise UnknownAddress(_MISSING)
    key = address_key(entries[index])
    _check_is_no_proxy(key, entries[:index])
    return key


def _index_by_ranges(reported: str, entries: list[str], ranges: tuple[Network, ...]) -> int | None:
    """Returns the index of the client's entry, or `None` if the request hasn't come through one of the proxies."""

    def is_proxy(address: Address | None) -> bool:
        return address is not None and any(address in network for network in ranges)

    index, peer = len(entries) - 1, parse_address(reported)
    while index > 0 and is_proxy(parse_address(entries[index])):
        index -= 1
    if peer is None or is_proxy(peer):
        return index
    # The server may have replaced its peer by an entry, even by a malformed one.
    if not any(address == peer if (address := parse_address(entry)) else reported in entry for entry in entries):
        return None
    if parse_address(entries[index]) != peer:
        raise UnknownAddress("the server trusts other senders of X-Forwarded-For than proxies does, as with *")
    return index


def _check_reported(head: Request, reported: str, entries: list[str]) -> None:
    """Raises unless the address that the framework reports can be the client's."""
    key = "127.0.0.1" if (key := address_key(reported)) in _UNIX_SOCKET else key
    if is_private(key):
        values = ",".join(head.headers.get(name, "") for name in _FORWARDING_HEADERS).lower()
        named = (part.strip().removeprefix("for=").strip('"') for part in re.split("[,;]", values))
        if not any(is_same_host(key, address_key(other)) for other in named):
            raise UnknownAddress(_UNTRUSTED)
        own = [index for index, entry in enumerate(entries) if is_same_host(key, address_key(entry))]
        _check_is_no_proxy(key, entries[: max(own, default=0)])
    # No client can forge the last public entry.
    public = (address_key(entry) for entry in reversed(entries[1:]) if parse_address(entry))
    if next((other for other in public if not is_private(other)), key) != key and _believes_every_sender(head):
        raise UnknownAddress(_FORGEABLE)


def _check_is_no_proxy(key: str, entries_before: list[str]) -> None:
    """A private address that has forwarded for another is a proxy. nginx's real_ip module only repeats the client."""
    if is_private(key) and not all(is_same_host(key, address_key(entry)) for entry in entries_before):
        raise UnknownAddress(_UNTRUSTED)


def _believes_every_sender(head: Request) -> bool:
    """Reads Uvicorn's flag and variables. Gunicorn has the same ones, but never replaces the address of a WSGI request."""
    if "wsgi.input" in _variables(head):
        return False
    flags = re.findall("\0--forwarded-allow-ips[=\0]([^\0]*)", "\0".join(sys.argv))
    variable = os.environ.get("UVICORN_FORWARDED_ALLOW_IPS") or os.environ.get("FORWARDED_ALLOW_IPS", "")
    trusted = flags[-1] if flags else variable
    return trusted.strip() == "*" or any(item.strip().endswith("/0") for item in trusted.split(","))
