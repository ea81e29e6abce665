"""Lists every call and parameter of the official `svix` package, and records which of them a test has tried.

The lists come from the package itself, so a newer release makes `svix_calls.py` fail until it covers what is new.
"""

import dataclasses
import inspect
import re
import typing
from itertools import cycle
from pathlib import Path

from pydantic import BaseModel
from svix.api import Svix, SvixOptions
from svix.api.common import ApiBaseSync
from svix.exceptions import HttpError, HTTPValidationError

MANUAL = Path(__file__).parents[2] / "docs" / "svix-compatibility.md"


def calls_of(resource, prefix=""):
    """Yields the name and the method of each call."""
    for name in dir(type(resource)):
        member = None if name.startswith("_") else getattr(resource, name)
        if isinstance(member, ApiBaseSync):
            yield from calls_of(member, f"{prefix}{name}.")
        elif inspect.ismethod(member):
            yield prefix + name, member


def is_model(kind):
    return inspect.isclass(kind) and issubclass(kind, BaseModel)


def arguments_of(method):
    return {name: kind for name, kind in typing.get_type_hints(method).items() if name != "return"}


def parameters_of(method):
    """The options and the fields of the body, also those of nested models."""

    def fields(model, prefix):
        for name, field in model.model_fields.items():
            yield prefix + name
            for nested in filter(is_model, typing.get_args(field.annotation)):
                yield from fields(nested, f"{prefix}{name}.")

    for kind in arguments_of(method).values():
        if dataclasses.is_dataclass(kind):
            yield from (field.name for field in dataclasses.fields(kind))
        elif is_model(kind):
            yield from fields(kind, "")


def listed(heading):
    """The rows of the manual's table under this heading. Each cell is the list of its names in backticks."""
    section = MANUAL.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    rows = [line.split("|")[1:-1] for line in section.splitlines() if line.startswith("| `")]
    return [[re.findall(r"`([^`]+)`", cell) for cell in row] for row in rows]


def error_of(call):
    try:
        answer = call()
    except (HttpError, HTTPValidationError) as error:
        return error
    raise AssertionError(f"not refused: {answer}")


class Walk:
    """Makes calls by name, each through another node. Keywords become the call's options or the fields of its body."""

    def __init__(self, urls):
        self.urls = urls
        self.nodes = cycle([dict(calls_of(Svix("token", SvixOptions(server_url=url)))) for url in urls])
        self.tried = set()

    def __call__(self, call, /, *path, token=None, **given):
        node = dict(calls_of(Svix(token, SvixOptions(server_url=self.urls[0])))) if token else next(self.nodes)
        rest, arguments = dict(given), list(path)
        for kind in list(arguments_of(node[call]).values())[len(path) :]:
            names = kind.model_fields if is_model(kind) else [field.name for field in dataclasses.fields(kind)]
            arguments.append(kind(**{name: rest.pop(name) for name in names if name in rest}))
        assert not rest, f"{call} has no {rest}"
        answer = node[call](*arguments)
        nested = [f"application.{name}" for name in given.get("application", {})]
        nested += [f"messages.{name}" for message in given.get("messages", ()) for name in message]
        self.tried.update((call, name) for name in ["", *given, *nested])
        return answer

    def refuses(self, call, parameter, /, *path, **given):
        """Checks that the error names the parameter, and that the manual lists it."""
        error = error_of(lambda: self(call, *path, **given))
        assert error.status_code == 422, (call, parameter, error)
        places = [item.loc[1].replace("_", "").lower() for item in error.detail]
        assert places == [parameter.replace("_", "")], (call, parameter, error)
        rows = listed("Parameters that are refused")
        assert any(call in calls and parameter in names for calls, names, _ in rows), f"{call}: {parameter} is not listed"
        self.tried.add((call, parameter))

    def refuses_in_batch(self, app, name, value):
        """Checks that the error names this field of a message."""
        error = error_of(lambda: self("message.create_batch", app, messages=[{"event_type": "a", "payload": {}, name: value}]))
        assert error.status_code == 422 and name.replace("_", "") in str(error.detail).lower(), (name, error)
        self.tried.add(("message.create_batch", f"messages.{name}"))

    def finish(self):
        """Checks that each call was tried with each of its parameters, or is listed as missing and refused as such."""
        missing = [name for names, _ in listed("Calls that are refused") for name in names]
        untried = []
        for call, method in next(self.nodes).items():
            if not any(f"{call}.".startswith(f"{name}.") for name in missing):
                untried += [f"{call} {name}" for name in ["", *parameters_of(method)] if (call, name) not in self.tried]
                continue
            error = error_of(lambda method=method: method(*map(placeholder, arguments_of(method).values())))
            assert error.status_code == 404 and "is not supported: " in error.detail, (call, error)
        assert not untried, f"neither tried nor listed: {untried}"


def placeholder(kind):
    if is_model(kind):
        return kind.model_construct()
    return kind() if dataclasses.is_dataclass(kind) else "x"
