"""The WSGI environ, for the middleware and for Flask's decorators."""

from __future__ import annotations

from typing import TYPE_CHECKING

from .._leases import Cost
from .admission import ATTEMPT, COST
from .messages import Request

if TYPE_CHECKING:
    from _typeshed.wsgi import WSGIEnvironment

#: The environ has the status that a view of Flask has returned under this name.
VIEW_STATUS = "onceward.view_status"


class _Alias(str):
    """A key that is found under a name without a dot, although its text has one.

    PEP 3333 leaves names without a dot to CGI's variables. Code that goes through an environ expects strings under them.
    """

    name: str

    def __new__(cls, name: str) -> _Alias:
        alias = super().__new__(cls, f"onceward.alias.{name}")
        alias.name = name
        return alias

    def __hash__(self) -> int:
        return hash(self.name)

    def __eq__(self, other: object) -> bool:
        return other is self or other == self.name

    def __getnewargs__(self) -> tuple[str]:
        return (self.name,)


_KEYS = {ATTEMPT: ("onceward.attempt", _Alias(ATTEMPT)), COST: ("onceward.cost", _Alias(COST))}


def expose(environ: WSGIEnvironment, name: str, value: object) -> None:
    """Gives the application the attempt or the cost, under both of its names."""
    dotted, alias = _KEYS[name]
    environ[dotted] = environ[alias] = value


def expose_cost(environ: WSGIEnvironment) -> None:
    expose(environ, COST, environ.get(COST) or Cost())


def request_of(environ: WSGIEnvironment) -> Request:
    headers = {name[5:].replace("_", "-").lower(): value for name, value in environ.items() if name[:5] == "HTTP_"}
    if kind := environ.get("CONTENT_TYPE"):
        headers["content-type"] = kind
    if length := environ.get("CONTENT_LENGTH"):
        headers["content-length"] = length
    path = (environ.get("SCRIPT_NAME", "") + environ.get("PATH_INFO", "")).encode("latin-1").decode(errors="replace")
    query = environ.get("QUERY_STRING", "")
    return Request(environ["REQUEST_METHOD"], path, query, headers, environ.get("REMOTE_ADDR"), environ)
