"""Refuses a limiter that would share a bucket with another one by accident.

A node knows the bucket of an inline rate only by the rate and the key, which begins with the scope. So two limiters with an
equal rate in the same scope must both name that scope. Otherwise one would use up the other's tokens, or reset its count.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, TypeVar

from .cors import layers

if TYPE_CHECKING:
    from .rate_limit import Limiter

F = TypeVar("F", bound=Callable[..., Any])

_SHARED = (
    "two limits with the rate {!r} would share their buckets: give each a scope of its own, like scope=\"login\", "
    "or both the same scope if they should share"
)
_PACKAGE = __name__.split(".")[0]
# A decorated view has its limiters under this name, which `functools.wraps` copies.
_OF_VIEW = "_onceward_limiters"


class Buckets:
    """The limiters that use the inline rates of one application, view or client."""

    def __init__(self) -> None:
        # By scope and rate: the first limiter's owner, and whether all limiters have named the scope.
        self._users: dict[tuple[str, str], tuple[object, bool]] = {}

    @classmethod
    def of(cls, holder: object) -> Buckets:
        buckets: Buckets = vars(holder).setdefault("_onceward_buckets", cls())
        return buckets

    def claim(self, limiter: Limiter, route: str, owner: object) -> None:
        """Limiters with equal owners count as one. `route` is the default scope."""
        is_named = limiter.scope is not None
        for rate, text in limiter.rates.items():
            bucket = str(limiter.scope) if is_named else route, f"{limiter.nodes.cluster} {rate}"
            first, was_named = self._users.setdefault(bucket, (owner, is_named))
            if first != owner and not (is_named and was_named):
                raise ValueError(_SHARED.format(text))


def keep_apart(limiters: Iterable[Limiter], route: str = "") -> None:
    """Checks limiters that have the same default scope."""
    buckets = Buckets()
    for limiter in limiters:
        buckets.claim(limiter, route, id(limiter))


def check_middleware(limiter: Limiter, app: object) -> None:
    """Checks the limiter of middleware against those further inside, and those of its client that other code has made."""
    inner = (getattr(layer, "_limiter", None) for layer in layers(app))
    keep_apart([limiter, *(one for one in inner if isinstance(one, type(limiter)))])
    Buckets.of(limiter.nodes).claim(limiter, "", call_site())


def limiters_of(view: object) -> tuple[Limiter, ...]:
    limiters = getattr(view, _OF_VIEW, ())
    return limiters if isinstance(limiters, tuple) else ()


def stacked(limiter: Limiter, view: F) -> F:
    """Checks the limiter of a view's decorator against those of the decorators below it."""
    limiters = vars(view)[_OF_VIEW] = (*limiters_of(view), limiter)
    keep_apart(limiters, "the view")
    return view


def call_site() -> object:
    """The place in the application's code that is making a limiter. What a factory makes there again is the same limiter."""
    frame = inspect.currentframe()
    while frame is not None and frame.f_globals.get("__name__", "").split(".")[0] == _PACKAGE:
        frame = frame.f_back
    return frame and (frame.f_code.co_filename, frame.f_code.co_firstlineno, frame.f_lasti)
