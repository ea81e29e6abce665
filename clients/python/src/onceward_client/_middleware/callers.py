"""Reads local variables from the stack frames of a framework, for values that it passes to no hook."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from typing import Any


def variables_of_callers(module: str, name: str, within: Callable[[str], bool] = lambda _: True) -> Iterator[Any]:
    """The values of a variable in the calling functions of a module, from the nearest one on, while `within` holds."""
    frame = inspect.currentframe()
    while frame is not None and within(caller := frame.f_globals.get("__name__", "")):
        if caller == module and name in frame.f_locals:
            yield frame.f_locals[name]
        frame = frame.f_back


def variable_of_caller(module: str, name: str) -> Any:
    return next(variables_of_callers(module, name), None)
