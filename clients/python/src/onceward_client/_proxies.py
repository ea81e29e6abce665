"""The client's option `proxies`: how many proxies stand in front of the application, or which addresses they have."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from ipaddress import IPv4Network, IPv6Network, ip_network

Network = IPv4Network | IPv6Network
#: It is `None` if neither the option nor the variable is set.
Proxies = int | tuple[Network, ...] | None
ProxiesOption = int | str | Sequence[str | Network] | None

PROXIES_MAX = 16
_VARIABLE = "ONCEWARD_PROXIES"
_ALLOWED = (
    f"must be the number of proxies in front of the app (0 to {PROXIES_MAX}), "
    "or their addresses and CIDR ranges other than /0, like 10.0.0.0/8, 192.0.2.1"
)


def proxies_of(option: ProxiesOption) -> Proxies:
    """Parses the option, or else the environment variable."""
    name, given = ("proxies", option) if option is not None else (_VARIABLE, os.environ.get(_VARIABLE, "").strip() or None)
    try:
        return None if given is None else _parse(given)
    except ValueError:
        raise ValueError(f"{name} {_ALLOWED}, not {given!r}") from None


def _parse(given: object) -> Proxies:
    if isinstance(given, str):
        given = int(given) if re.fullmatch("[0-9]+", given.strip()) else given.split(",")
    if type(given) is int and 0 <= given <= PROXIES_MAX:
        return given
    if isinstance(given, list | tuple) and given:
        return tuple(_network(str(item).strip()) for item in given)
    raise ValueError


def _network(text: str) -> Network:
    network = ip_network(text, strict=False)
    # A request's IPv4 address is compared as such, however it is written.
    if isinstance(network, IPv6Network) and (mapped := network.network_address.ipv4_mapped):
        network = IPv4Network((mapped, network.prefixlen - 96))
    if not network.prefixlen:
        raise ValueError
    return network
