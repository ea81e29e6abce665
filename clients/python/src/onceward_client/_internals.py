"""The private names and local variables of other libraries that the client relies on, and a check that they exist.

Most of them would fail silently: a renamed variable is not found, and a renamed method bypasses our patch. So the setup looks
for each name in the library's compiled code. Unlike its live objects, that isn't changed by the wrappers of tracing tools.
docs/internals/python-internals.md says what each name is for.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from functools import cache
from importlib.util import find_spec
from types import CodeType
from typing import NamedTuple

from ._log import log


class Internal(NamedTuple):
    module: str
    #: The class or function in the module that has the names, like `Flask.wsgi_app`. It is empty for the whole module.
    place: str
    #: Variables, attributes or strings, separated by spaces.
    names: str
    #: Older releases of the library lack the names, and the client works without them there.
    since: tuple[int, ...] = ()


INTERNALS = (
    Internal("sqlalchemy.engine.base", "Connection", "_commit_impl _rollback_impl _handle_dbapi_exception"),
    Internal("sqlalchemy.engine.base", "Connection", "_dbapi_connection _execution_options"),
    Internal("sqlalchemy.engine.util", "TransactionalContext", "_trans_subject _transaction_is_active _rollback_can_be_called"),
    Internal("sqlalchemy.orm.session", "Session", "_transaction"),
    Internal("sqlalchemy.orm.session", "Session", "_close_state CLOSED", since=(2, 0, 22)),
    Internal("sqlalchemy.orm.session", "SessionTransaction", "_connections _connection_for_bind _iterate_self_and_parents"),
    Internal("sqlalchemy.orm.session", "SessionTransaction.commit", "_to_root"),
    Internal("sqlalchemy.orm.dynamic", "", "flush"),
    Internal("sqlalchemy.event.attr", "_EmptyListener", "for_modify"),
    Internal("sqlalchemy.util._collections", "ScopedRegistry", "clear createfunc scopefunc registry"),
    Internal("sqlalchemy.orm.scoping", "scoped_session.remove", "clear"),
    Internal("flask.app", "Flask.wsgi_app", "start_response"),
    Internal("starlette.applications", "Starlette.__call__", "scope build_middleware_stack"),
    Internal("starlette.responses", "Response.__call__", "self background"),
    Internal("starlette.middleware.base", "_StreamingResponse", "self", since=(0, 27)),
    Internal("starlette.concurrency", "iterate_in_threadpool", "iterator"),
    Internal("fastapi.routing", "request_response", "scope response fastapi_inner_astack", since=(0, 118)),
    Internal("ninja.operation", "Operation.run", "self temporal_response _result_to_response"),
    Internal("ninja.operation", "AsyncOperation.run", "self temporal_response _result_to_response"),
    Internal("contextlib", "ContextDecorator.__call__", "self func args"),
    Internal("contextlib", "_BaseExitStack", "_exit_callbacks"),
)


def check_internals(*libraries: str) -> None:
    """Raises `RuntimeError` if a name is missing. It skips the libraries that the application has not imported."""
    for library in libraries:
        if sys.modules.get(library) is not None:
            _check(library)


def _version_of(library: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", getattr(sys.modules.get(library), "__version__", ""))[:3]))


@cache
def _check(library: str) -> None:
    for module, place, names, since in INTERNALS:
        if module.partition(".")[0] != library or (since and () < _version_of(library) < since):
            continue
        if (found := _names_in(module, place)) is None:
            log.warning("the code of %s can't be read, so nothing checks the names in it that onceward-client relies on", module)
        elif missing := [name for name in names.split() if name not in found]:
            raise RuntimeError(
                f"onceward-client relies on {missing[0] if found or not place else place} in {module}, which this release of "
                f"{library} lacks: upgrade onceward-client, or go back to the release of {library} that you had before"
            )


def _names_in(module: str, place: str) -> set[str] | None:
    """It is empty if the place doesn't exist, and `None` if an import hook doesn't reveal the module's code."""
    try:
        spec = find_spec(module)
    except ModuleNotFoundError:
        spec = None
    if spec is None:
        return set()
    if (code := getattr(spec.loader, "get_code", lambda _: None)(module)) is None:
        return None
    blocks: list[CodeType] = [code]
    for part in place.split(".") if place else ():
        blocks = [inner for block in blocks for inner in _blocks_in(block) if inner.co_name == part]
    return {name for block in blocks for inner in _blocks_in(block) for name in _own_names(inner)}


def _blocks_in(code: CodeType) -> Iterator[CodeType]:
    """The block itself, and the classes and functions in it at any depth."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _blocks_in(constant)


def _own_names(code: CodeType) -> tuple[str, ...]:
    strings = (constant for constant in code.co_consts if isinstance(constant, str))
    return (*code.co_names, *code.co_varnames, *code.co_cellvars, *code.co_freevars, *strings)
