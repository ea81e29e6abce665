"""Checks of the middleware's options. A mistake is an error at the setup, and says what is allowed."""

from __future__ import annotations

import inspect
import math
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from fractions import Fraction
from functools import lru_cache
from typing import Any

from .._limits import is_rate

_POLICY = re.compile(r"[a-z0-9][a-z0-9_.-]{0,62}")
_RATE = re.compile(r"([0-9]*\.?[0-9]*)\s*(?:r|req|requests?)?\s*(?:/|per)\s*([0-9]*)\s*([a-z]+)")
_DAY_MS = 86_400_000
# The words for a length of time, with its number of units and the milliseconds of one unit.
_PERIODS = {
    "ms|msecs?|milliseconds?": (1, 1),
    "s|secs?|seconds?": (1, 1_000),
    "m|mins?|minutes?": (1, 60_000),
    "h|hrs?|hours?": (1, 3_600_000),
    "d|days?": (1, _DAY_MS),
    "weeks?": (7, _DAY_MS),
    "months?": (30, _DAY_MS),
    "years?": (365, _DAY_MS),
}
LIMIT_ADVICE = 'a limit is the name of a policy, a rate like "100/minute", or a list of them'


def limits_of(option: object) -> list[str]:
    """The policies and rates that an option names. One string may have several rates, like `200 per day; 50 per hour`."""
    names: list[str] = []
    for text in option if isinstance(option, list | tuple) else [option]:
        if not isinstance(text, str):
            raise TypeError(f"{LIMIT_ADVICE}, not {text!r}")
        parts = [part.strip() for part in re.split("[;,|]", text)] if is_rate(text) else []
        if not parts and not _POLICY.fullmatch(text):
            raise ValueError(f"{LIMIT_ADVICE}; {text!r} is no name, which has 1 to 63 of the characters a-z, 0-9, _, . and -")
        for part in parts:
            try:
                rate_name(part)
            except ValueError as mistake:
                raise ValueError(f"{LIMIT_ADVICE}; {text!r} {mistake}") from None
        names += parts or [text]
    return names


def rate_name(text: str) -> str:
    """The spellings that share a bucket on a node get the same name."""
    return "{}/{}x{}ms".format(*parse_rate(text))


@lru_cache(maxsize=1_024)
def parse_rate(text: str) -> tuple[int, int, int]:
    """Reads a rate as a node does. Returns its tokens, the units of its window, and the milliseconds of one unit."""
    found = _RATE.fullmatch(text.lower())
    amount, every, word = found.groups() if found else ("", "", "")
    period = next((period for words, period in _PERIODS.items() if re.fullmatch(words, word)), None)
    if period is None or not amount.strip("."):
        raise ValueError("is no rate: write it like 2/s, 100/min, 1000 per day or 5000/15min")
    if word == "m" and text.endswith("M"):
        raise ValueError("has the unit M, which can mean two things: write min or month")
    if re.fullmatch(r"[1-9][0-9]{0,2}\.[0-9]{3}", amount):
        raise ValueError("has a point before three digits, which can mean two things: write 1500/h or 1.5/h, not 1.500/h")
    tokens = Fraction(amount)
    units = int(every or 1) * tokens.denominator * period[0]
    window_ms = units * period[1]
    if units >= 1 << 32 or window_ms > 365 * _DAY_MS or not 0 < tokens.numerator <= window_ms * 1_000_000:
        raise ValueError("is out of bounds: a rate is 1/365d to 1000000000/s, and its window at most 365d")
    return tokens.numerator, units, period[1]


#: The parameters of the functions that take more than the request.
ARGUMENTS = {"refusal": ("request", "decision"), "fingerprint": ("request", "body")}


def check_names(options: Mapping[str, Any], known: Iterable[str]) -> None:
    if unknown := [name for name in options if name not in known]:
        raise TypeError(f"there is no option {unknown[0]!r}; the options are {', '.join(known)}")


def check_function(name: str, function: object, arguments: tuple[str, ...] = ("request",)) -> None:
    advice = f"{name} must be a function, like lambda {', '.join(arguments)}: …"
    if not callable(function):
        raise TypeError(f"{advice}, not {function!r}")
    try:
        signature = inspect.signature(function, follow_wrapped=False)
    except (TypeError, ValueError):
        # Some built-in functions don't tell their parameters.
        return
    try:
        signature.bind(*arguments)
    except TypeError:
        raise TypeError(f"{advice}, but its parameters are {signature}") from None


def check_statuses(name: str, statuses: object) -> None:
    is_list = isinstance(statuses, Collection) and not isinstance(statuses, str | bytes)
    if not is_list or not all(isinstance(status, int) and 100 <= status < 600 for status in statuses):  # type: ignore[attr-defined]
        raise ValueError(f"{name} must be a list of statuses, like [401, 429]")


def check_header_name(name: str, header: object) -> None:
    """Proxies and WSGI servers drop or change headers with other characters."""
    if not (isinstance(header, str) and re.fullmatch("[A-Za-z0-9-]+", header)):
        raise ValueError(f'{name} must be a name of letters, digits and hyphens, like "X-Idempotency-Key", not {header!r}')


def check_flag(name: str, flag: object) -> None:
    """A string from the environment would always be true."""
    if flag not in (True, False, None):
        raise TypeError(f"{name} must be True or False, not {flag!r}")


def is_function(option: object) -> bool:
    """A `scoped_session` can be called, too, but not with a request."""
    return callable(option) and not hasattr(type(option), "get_bind")


def is_number(value: object, least: float, most: float = math.inf) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and least <= value <= most


def adapted(options: Mapping[str, Any], adapt: Callable[[Callable[..., Any]], Callable[..., Any]]) -> dict[str, Any]:
    """The options with each function checked, and replaced by what `adapt` makes of it."""

    def one(name: str, option: Any) -> Any:
        if isinstance(option, Mapping):
            return {policy: one(name, value) for policy, value in option.items()}
        if not is_function(option):
            return option
        check_function(name, option, ARGUMENTS.get(name, ("request",)))
        return adapt(option)

    return {name: one(name, option) for name, option in options.items()}


def blocking(function: Callable[..., Any]) -> Callable[..., Any]:
    """Refuses a coroutine function, whose result would always be true without an event loop."""
    if inspect.iscoroutinefunction(function):
        raise TypeError(f"{function.__name__} is a coroutine function, but WSGI middleware needs plain functions")
    return function
