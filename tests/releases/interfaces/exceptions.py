"""The differences from a release that are allowed. `exceptions.toml` lists them, each with its reason."""

import re
from pathlib import Path

import tomllib

FILE = Path(__file__).with_name("exceptions.toml")


def read(part):
    """Returns the pairs of a release and a pattern for one part."""
    allowed = []
    for entry in tomllib.loads(FILE.read_text()).get(part, []):
        if not entry.get("reason"):
            raise ValueError(f"{FILE}: {entry} has no reason")
        allowed += [(release, pattern) for release in entry["releases"] for pattern in entry["breaks"]]
    return allowed


def judge(breaks, allowed):
    """Names each break that no exception allows, and each exception that allows nothing. `breaks` has a list for each release."""
    complaints = []
    for release, lines in breaks.items():
        patterns = [pattern for name, pattern in allowed if name == release]
        complaints += [f"{release}: {line}" for line in lines if not any(matches(pattern, line) for pattern in patterns)]
    for release, pattern in allowed:
        if not any(matches(pattern, line) for line in breaks.get(release, [])):
            complaints.append(f"{release}: this exception is not needed: {pattern}")
    return complaints


def matches(pattern, line):
    """In a pattern, `*` stands for any text. All other characters stand for themselves."""
    return re.fullmatch(".*".join(map(re.escape, pattern.split("*"))), line) is not None
