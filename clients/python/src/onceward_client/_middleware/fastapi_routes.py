"""The routes of a FastAPI application, and their dependencies."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any

from .._libraries import unsupported
from .asgi_messages import Scope

#: Onceward's own dependency with `yield` has an attribute with this name.
IS_OURS = "_onceward_is_ours"


def with_included(routes: Iterable[Any]) -> Iterable[Any]:
    """The routes and those of included routers, with their prefixes. A FastAPI without this function copies them."""
    return getattr(sys.modules.get("fastapi.routing"), "iter_route_contexts", iter)(routes)


def route_of(scope: Scope) -> Any:
    """The request's route, with the prefixes and the dependencies of the routers that include it. This searches all routes."""
    route = scope.get("route")
    places = [one for one in with_included(getattr(scope.get("app"), "routes", ())) if getattr(one, "route", one) is route]
    path = scope["path"].removeprefix(scope.get("root_path", ""))
    matching = [one for one in places if (pattern := getattr(one, "path_regex", None)) and pattern.match(path)]
    return next(iter([*matching, *places]), route)


def dependencies_of(route: object) -> Iterator[Any]:
    """Each use of a dependency, at any depth. It has the function as `call`, and the arguments of its `Depends`."""

    def below(dependant: object) -> Iterator[Any]:
        for used in getattr(dependant, "dependencies", ()):
            yield used
            yield from below(used)

    return below(getattr(route, "dependant", None))


def check_dependencies() -> None:
    """Raises `RuntimeError` if `dependencies_of` misses some. It does nothing unless FastAPI is imported."""
    if "fastapi" in sys.modules:
        _check()


@cache
def _check() -> None:
    from fastapi import APIRouter, Depends, params

    def inner() -> None:
        pass

    # An older FastAPI has no scopes.
    arguments: dict[str, Any] = {"use_cache": False} | ({"scope": "function"} if hasattr(params.Depends, "scope") else {})

    def outer(value: Any = Depends(inner, **arguments)) -> None:  # noqa: B008
        pass

    parent, child = APIRouter(), APIRouter()
    child.get("/")(inner)
    parent.include_router(child, dependencies=[Depends(outer)])
    uses = (used for route in with_included(parent.routes) for used in dependencies_of(route))
    if not any(all(getattr(used, name, None) == value for name, value in (arguments | {"call": inner}).items()) for used in uses):
        raise unsupported("FastAPI", "find the dependencies of a route")
