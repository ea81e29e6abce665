"""Refuses a limiter that would share a bucket with another one by accident.

A node knows the bucket of an inline rate only by the rate and the key, which begins with the scope. So two limiters with an
equal rate in the same scope must both name that scope. Otherwise one would use up the other's tokens, or reset its count.
Only the setup refuses a limiter, never a request: such a server would pass its health check and then respond with 500.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, TypeVar

from .._nodes import Nodes
from .cors import layers
from .rate_limit import Limiter

F = TypeVar("F", bound=Callable[..., Any])

_SHARED = (
    "two limits with the rate {!r} would share their buckets: give each a scope of its own, like scope=\"login\", "
    "or both the same scope if they should share"
)
# A scope is also a prefix for the keys of stored policies, so it would split a quota and its bill.
_MOVE = "move the rate into a limit of its own with a scope, apart from the stored policy"
_SHARED_WITH_POLICY = f"two limits with the rate {{!r}} would share their buckets: {_MOVE}, or use one limit in both places"
_CLEARS = "resets would clear the buckets of every limit with the rate {!r}: "
# A decorated view has its limiters under this name, which `functools.wraps` copies.
_OF_VIEW = "_onceward_limiters"


class Buckets:
    """The limiters that use the inline rates of one application, view or client."""

    def __init__(self) -> None:
        # By scope and rate: the first limiter's owner, whether it has named the scope, and whether it has a stored policy.
        self._users: dict[tuple[str, str], tuple[object, bool, bool]] = {}

    def claim(self, limiter: Limiter, route: str, owner: object) -> None:
        """Limiters with equal owners count as one. `route` is the default scope."""
        is_named = limiter.scope is not None
        for rate, text in limiter.rates.items():
            bucket = str(limiter.scope) if is_named else route, f"{limiter.nodes.cluster} {rate}"
            first, was_named, had_policy = self._users.setdefault(bucket, (owner, is_named, limiter.has_stored_policy))
            if first != owner and not (is_named and was_named):
                raise ValueError((_SHARED_WITH_POLICY if had_policy or limiter.has_stored_policy else _SHARED).format(text))


def keep_apart(limiters: Iterable[Limiter], route: str = "") -> None:
    """Checks limiters that have the same default scope."""
    buckets = Buckets()
    for limiter in limiters:
        buckets.claim(limiter, route, id(limiter))


def check_resets(limiter: Limiter) -> None:
    """Checks a limiter that has no default scope."""
    if limiter.resets and limiter.rates and limiter.scope is None:
        advice = _MOVE if limiter.has_stored_policy else 'give this limit a scope, like scope="login"'
        raise ValueError(_CLEARS.format(next(iter(limiter.rates.values()))) + advice)


def limiters_inside(limiter: Limiter, app: object) -> list[Limiter]:
    return [one for layer in layers(app) if isinstance(one := getattr(layer, "_limiter", None), type(limiter))]


def check_middleware(limiter: Limiter, app: object) -> None:
    """Checks the limiter of middleware against those further inside, and the other ones of its client."""
    keep_apart([limiter, *limiters_inside(limiter, app)])
    buckets_of(limiter.nodes).claim(limiter, "", (_source_of(limiter.key), _source_of(limiter.when)))


def check_route(limiter: Limiter) -> None:
    """Checks the limiter of a route. With an empty scope, it would reset the middleware of its client that has no scope."""
    if limiter.resets and limiter.scope == "":
        buckets_of(limiter.nodes).claim(limiter, "", "a route")


def buckets_of(nodes: Nodes) -> Buckets:
    buckets: Buckets = vars(nodes).setdefault("_onceward_buckets", Buckets())
    return buckets


def _limiters_of(view: object) -> tuple[Limiter, ...]:
    limiters = getattr(view, _OF_VIEW, ())
    return limiters if isinstance(limiters, tuple) else ()


def stacked(limiter: Limiter, view: F) -> F:
    """Checks the limiter of a view's decorator against those of the decorators below it."""
    limiters = vars(view)[_OF_VIEW] = (*_limiters_of(view), limiter)
    # Django's `method_decorator` decorates a partial during each request.
    if not isinstance(inspect.unwrap(view, stop=lambda one: isinstance(one, partial)), partial):
        keep_apart(limiters, "the view")
    return view


def _source_of(function: object) -> object:
    """What stays the same if a factory makes a function again. Middleware with the same `key` and `when` is one limit."""
    while isinstance(function, partial):
        function = function.func
    return getattr(function, "__code__", type(function))
