"""Why a node did not respond. Only some of the causes can be an outage, which may let a request pass unchecked."""

from __future__ import annotations

import errno
import socket
import ssl
from enum import Enum
from typing import NamedTuple


class Cause(Enum):
    UNREACHABLE = "no connection"
    BROKEN = "a new connection broke"
    SILENT = "no answer in time"
    STALE = "a kept connection broke"
    BUSY = "it sends other answers, but not this one"
    MALFORMED = "its answer can't be read"
    QUEUE_FULL = "too many calls wait for it"
    OWN = "this process can't ask it"


OUTAGES = (Cause.UNREACHABLE, Cause.BROKEN, Cause.SILENT)
# After these, another connection to the same URL may work.
LOSSES = (*OUTAGES, Cause.STALE, Cause.BUSY)


class NoResponse(NamedTuple):
    cause: Cause
    reason: str
    #: Whether the request may have reached the node.
    was_sent: bool


# These errors come from the network or its filters. Any other may mean that this process lacks a resource: a lookup
# without a free file descriptor can fail with EBUSY.
_OF_NETWORK = {
    *(errno.ECONNREFUSED, errno.ECONNRESET, errno.ECONNABORTED, errno.EPIPE, errno.ENOTCONN, errno.ETIMEDOUT),
    *(errno.EHOSTUNREACH, errno.EHOSTDOWN, errno.ENETUNREACH, errno.ENETDOWN, errno.ENETRESET),
    *(errno.EACCES, errno.EPERM, errno.EAFNOSUPPORT),
}
_WITH_OWN_NUMBERS = (socket.gaierror, ssl.SSLError)
_CLOSED_TLS = (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class _Unreachable(ConnectionError):
    """Its arguments are the errors of all addresses."""

    def __init__(self, *errors: OSError) -> None:
        super().__init__()
        self.args = errors


class _TimedOut(_Unreachable, TimeoutError):
    """At least one address was silent."""


def joined(errors: list[OSError]) -> OSError:
    """One error for all addresses of a name."""
    if len(errors) == 1:
        return errors[0]
    return (_TimedOut if any(isinstance(error, TimeoutError) for error in errors) else _Unreachable)(*errors)


def is_own_failure(error: BaseException) -> bool:
    """Whether this process lacks a resource, or can't agree on TLS with a node that responds."""
    errors = _behind(error, {})
    if any(isinstance(one, ssl.SSLError) and not isinstance(one, _CLOSED_TLS) for one in errors):
        return True
    # A lookup without a free file descriptor may also claim that the name doesn't exist.
    if any(isinstance(one, socket.gaierror) for one in errors) and not _can_bind(socket.AF_INET, "127.0.0.1"):
        return True
    numbers = {one.errno for one in errors if isinstance(one, OSError) and not isinstance(one, _WITH_OWN_NUMBERS)} - {None}
    # On a machine without IPv6, one of the addresses of a name always fails in this way.
    if errno.EADDRNOTAVAIL in numbers and len(numbers) > 1 and not _can_bind(socket.AF_INET6, "::1"):
        numbers.remove(errno.EADDRNOTAVAIL)
    return not numbers <= _OF_NETWORK


def _behind(error: object, found: dict[int, BaseException]) -> list[BaseException]:
    """The error, and all that it wraps. Libraries wrap errors as causes, as arguments and in groups."""
    if isinstance(error, BaseException) and id(error) not in found:
        found[id(error)] = error
        for inner in (error.__cause__, *error.args, *getattr(error, "exceptions", ())):
            _behind(inner, found)
    return list(found.values())


def _can_bind(family: socket.AddressFamily, host: str) -> bool:
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True
