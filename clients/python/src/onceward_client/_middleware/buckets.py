"""Refuses a limiter that would share a bucket with another one by accident.

A node knows the bucket of an inline rate only by the rate and the key, which begins with the scope. So two limiters with an
equal rate in the same scope must both name that scope. Otherwise one would use up the other's tokens, or reset its count.
"""

from __future__ import annotations

import gc
import inspect
import weakref
from collections.abc import Callable, Iterable
from types import FrameType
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
    """The limiters that use the inline rates of one application, view or process."""

    def __init__(self) -> None:
        # By scope, cluster and rate: each limiter, its owner, and whether it has named the scope.
        self._claims: dict[tuple[str, str, str], list[tuple[weakref.ref[Limiter], object, bool]]] = {}

    @classmethod
    def of(cls, holder: object) -> Buckets:
        buckets: Buckets = vars(holder).setdefault("_onceward_buckets", cls())
        return buckets

    def claim(self, limiter: Limiter, route: str, owner: object, until_served: bool = False) -> None:
        """Limiters with equal owners count as one. `route` is the default scope.

        A claim ends with its limiter, and with `until_served` also at that limiter's first request.
        """
        is_named = limiter.scope is not None
        for rate, text in limiter.rates.items():
            bucket = str(limiter.scope_of_rates(route)), limiter.nodes.cluster, rate
            claims = [claim for claim in self._claims.get(bucket, ()) if _holds(claim[0](), until_served)]
            if rivals := [other for other, its_owner, was_named in claims if its_owner != owner and not (is_named and was_named)]:
                # The application of an earlier test may be garbage.
                gc.collect()
                if any(rival() is not None for rival in rivals):
                    raise ValueError(_SHARED.format(text))
            self._claims[bucket] = [*claims, (weakref.ref(limiter), owner, is_named)]


_OF_PROCESS = Buckets()


def _holds(limiter: Limiter | None, until_served: bool) -> bool:
    return limiter is not None and not (until_served and limiter.has_served)


def keep_apart(limiters: Iterable[Limiter], route: str = "") -> None:
    """Checks limiters that have the same default scope."""
    buckets = Buckets()
    for limiter in limiters:
        buckets.claim(limiter, route, id(limiter))


def check_middleware(limiter: Limiter, app: object) -> None:
    """Checks the limiter of middleware against those further inside, and those that other code has made for its nodes."""
    inner = (getattr(layer, "_limiter", None) for layer in layers(app))
    keep_apart([limiter, *(one for one in inner if isinstance(one, type(limiter)))])
    claim_in_process(limiter, call_site(app if limiter.resets else None))


def claim_in_process(limiter: Limiter, owner: object) -> None:
    """All clients with the same URLs reach the same buckets, unless they are fakes.

    A server makes all its middleware before its first request, whereas a test suite makes more after each test.
    """
    (Buckets.of(limiter.nodes) if limiter.nodes.is_fake else _OF_PROCESS).claim(limiter, "", owner, until_served=True)


def limiters_of(view: object) -> tuple[Limiter, ...]:
    limiters = getattr(view, _OF_VIEW, ())
    return limiters if isinstance(limiters, tuple) else ()


def stacked(limiter: Limiter, view: F) -> F:
    """Checks the limiter of a view's decorator against those of the decorators below it."""
    limiters = vars(view)[_OF_VIEW] = (*limiters_of(view), limiter)
    keep_apart(limiters, "the view")
    return view


def call_site(app: object = None) -> object:
    """The place in the application's code that is making a limiter. What a factory makes there again is the same limiter.

    A function that has got `app` as an argument is a helper and no factory, so the place of its call counts, too.
    """
    frame, places, wrapped = inspect.currentframe(), [], {id(layer) for layer in layers(app)}
    while frame is not None:
        if frame.f_globals.get("__name__", "").split(".")[0] != _PACKAGE:
            places.append((frame.f_code.co_filename, frame.f_code.co_firstlineno, frame.f_lasti))
            if not (wrapped and wrapped & _arguments_of(frame)):
                break
        frame = frame.f_back
    return places


def _arguments_of(frame: FrameType) -> set[int]:
    return {id(frame.f_locals.get(name)) for name in inspect.getargs(frame.f_code).args}
