"""Runs `onceward config check` on a case. A case maps the full names of settings, like `http.listen`, to values."""

import datetime
import functools
import json
import tempfile
from pathlib import Path

import cluster
import tomllib


@functools.cache
def check(program, text, variables=()):
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "settings.toml").write_text(text)
        Path(directory, "secret").write_text("x" * 32 + "\n")
        Path(directory, "logo.svg").write_text("<svg/>")
        return cluster.run(
            program, "config", "check", "--config", "settings.toml", variables=dict(variables), directory=directory
        )


def accepts(program, case):
    return check(program, as_file(case)).returncode == 0 and check(program, "", as_variables(case)).returncode == 0


def shown_by(program, case):
    checked = check(program, as_file(case))
    if checked.returncode != 0:
        raise RuntimeError(f"{case}: {checked.stderr}")
    return flatten(tomllib.loads(checked.stdout))


def flatten(table, prefix=""):
    flat = {}
    for name, value in table.items():
        flat |= flatten(value, f"{prefix}{name}.") if isinstance(value, dict) else {prefix + name: value}
    return flat


def toml(value):
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{json.dumps(key)} = {toml(item)}" for key, item in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(map(toml, value)) + "]"
    return value.isoformat() if isinstance(value, datetime.datetime) else json.dumps(value)


def as_file(case, key=str):
    return "".join(f"{key(name)} = {toml(value)}\n" for name, value in case.items())


def as_variables(case):
    texts = {name: value if isinstance(value, str) else toml(value) for name, value in case.items()}
    return tuple(("ONCEWARD_" + name.upper().replace(".", "__"), text) for name, text in texts.items())
