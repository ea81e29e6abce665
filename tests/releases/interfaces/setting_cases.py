"""Finds the cases that a release accepts: the ends of each range, each value of a choice, and the samples of `samples.toml`.

The names, ranges and choices come from the release's error messages. A path is like `("auth", "tokens", LAST, "role")`."""

import copy
import re
from pathlib import Path

import tomllib
from config_check import accepts, as_file, check, flatten

SAMPLES = Path(__file__).with_name("samples.toml")
# This step of a path leads to the last element of an array.
LAST = -1
# No setting takes this value, so the error says what the setting does take.
WRONG = 0.5
INTEGER_MAX = 2**63 - 1


def find(program):
    """Fails unless every setting and every value that was found is in a case."""
    samples = [sample for sample in tomllib.loads(SAMPLES.read_text())["sample"] if accepts(program, flatten(sample))]
    trees = list(samples)
    for path, values in discover(program, ()):
        # A value may need other settings beside it. Then it is put into the first sample in which it is accepted.
        related = [sample for sample in samples if has(sample, path)]
        if not values and not related:
            raise RuntimeError(f"{SAMPLES} needs a sample with {spell(path)} that the release accepts")
        for value in values:
            candidates = (put(tree, path, value) for tree in [{}, *related])
            trees.append(next((tree for tree in candidates if accepts(program, flatten(tree))), None))
            if trees[-1] is None:
                raise RuntimeError(f"{SAMPLES} needs a sample in which {spell(path)} can be {value}")
    return [flatten(tree) for tree in trees]


def discover(program, path):
    """Yields each setting at or below `path`, with the values to try."""
    wanted = complaint(program, path, WRONG) if path else "must be a table"
    if wanted.startswith("must be a table"):
        for name in names_in(program, path):
            yield from discover(program, (*path, name))
    elif wanted.startswith(("must be an array", "must be a list")):
        yield from discover(program, (*path, LAST))
    elif wanted.startswith("must be true or false"):
        yield path, [False, True]
    elif wanted.startswith('must be "'):
        yield path, re.findall(r'"(.*?)"', wanted)
    elif "integer" in wanted:
        yield path, ends(program, path, wanted)
    elif wanted.startswith("must be "):
        lengths = re.match(r"must be (\d+) to (\d+) bytes long", complaint(program, path, "x"))
        yield path, ["x" * int(length) for length in lengths.groups()] if lengths else []
    else:
        raise RuntimeError(f"the type of {spell(path)} is not known: {wanted!r}")


def names_in(program, path):
    """The error for an unknown name lists the known ones, unless one of them is similar."""
    return complaint(program, (*path, "q" * 30), WRONG).split(": ")[1].split(", ")


def ends(program, path, wanted):
    of_type = re.search(r"from 0 to (\d+)", wanted)
    greatest = int(of_type[1]) if of_type else INTEGER_MAX
    for value in (0, greatest):
        if own := re.match(r"must be (?:from )?(\d+) (?:to|or) (\d+)", complaint(program, path, value)):
            return [int(own[1]), int(own[2])]
    # An id of 0 counts as missing.
    return [1 if complaint(program, path, 0) else 0, greatest]


def complaint(program, path, value):
    """Returns what the program says about this setting if it has this value, or an empty text."""
    errors = check(program, as_file(flatten(put({}, path, value)))).stderr
    found = re.search(rf"^{re.escape(spell(path))} (.*)", errors, re.M)
    return found[1] if found else ""


def spell(path):
    return "".join("[0]" if step == LAST else f".{step}" for step in path)[1:]


def has(tree, path):
    try:
        for step in path:
            tree = tree[step]
    except (KeyError, IndexError):
        return False
    return True


def put(tree, path, value):
    """Returns a copy of the tree that has the value at the path."""
    if not path:
        return value
    step = path[0]
    tree = copy.copy(tree) or ([None] if step == LAST else {})
    tree[step] = put(tree[step] if has(tree, [step]) else None, path[1:], value)
    return tree
