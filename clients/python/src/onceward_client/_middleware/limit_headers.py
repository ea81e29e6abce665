"""Merges the `RateLimit` headers of a limit with those from further inside, so that a client sees the limit it will hit first."""

from __future__ import annotations

from .messages import Headers

_REMAINING = "ratelimit-remaining"
# These describe a single limit together, so they come from the same layer.
_SINGLE = ("ratelimit-limit", _REMAINING, "ratelimit-reset")
# These have an item for each policy.
_LISTS = ("ratelimit", "ratelimit-policy")
NAMES = frozenset(_SINGLE + _LISTS)


def merged(status: int, headers: Headers, of_limit: Headers) -> Headers:
    """Returns the headers of a response with those of a limit that has admitted its request."""
    for name, _ in headers:
        if of_limit and name.lower() in NAMES:
            break
    else:
        return headers + of_limit
    inner = [(name.lower(), value) for name, value in headers if name.lower() in NAMES]
    theirs, ours = _remaining(inner), _remaining(of_limit)
    is_inner_nearer = theirs is not None and (status == 429 or ours is None or theirs <= ours)
    result = [header for header in headers if header[0].lower() not in NAMES]
    result += [header for header in (inner if is_inner_nearer else of_limit) if header[0] in _SINGLE]
    for name in _LISTS:
        if items := [value for own, value in inner + of_limit if own == name]:
            result.append((name, ", ".join(items)))
    return result


def _remaining(headers: Headers) -> int | None:
    value = dict(headers).get(_REMAINING, "").strip()
    return int(value) if value.isdecimal() else None
