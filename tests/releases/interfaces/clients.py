"""Records the exported names and signatures of the clients for Python and JavaScript, and compares them with the records.

A record maps each name to its parameters. A parameter is its name, how it can be passed, and whether it is required.
"""

import importlib
import inspect
import json
import pkgutil
import subprocess
import sys
from pathlib import Path

import exceptions

HERE = Path(__file__).parent
RECORD = "clients.json"
PASSED = {"POSITIONAL_OR_KEYWORD": ["place", "name"], "POSITIONAL_ONLY": ["place"], "KEYWORD_ONLY": ["name"]}


def parameters(value):
    try:
        found = inspect.signature(value).parameters.values()
    except (TypeError, ValueError):
        return []
    return [
        [it.name, PASSED.get(it.kind.name, [it.kind.name]), it.default is it.empty and it.kind.name in PASSED] for it in found
    ]


def of_python(source):
    sys.path.insert(0, str(source))
    package, names = importlib.import_module("onceward_client"), {}
    public = [f"{package.__name__}.{it.name}" for it in pkgutil.iter_modules(package.__path__) if not it.name.startswith("_")]
    for module in [package, *map(importlib.import_module, public)]:
        own = [name for name, it in vars(module).items() if getattr(it, "__module__", "") == module.__name__ and name[0] != "_"]
        for name in getattr(module, "__all__", own):
            value, path = getattr(module, name), f"{module.__name__}.{name}"
            names[path] = parameters(value)
            for base in reversed(getattr(value, "__mro__", ())):
                if base.__module__.startswith(package.__name__):
                    members = [member for member in [*vars(base), *inspect.get_annotations(base)] if member[0] != "_"]
                    names |= {f"{path}.{member}": parameters(getattr(value, member, None)) for member in members}
    return names


def describe(clients):
    javascript = subprocess.check_output(["node", HERE / "javascript_client.mjs", clients / "js"])
    return of_python(clients / "python/src") | json.loads(javascript)


def breaks(then, now):
    for path, former in then.items():
        if path not in now:
            yield f"{path} is gone"
            continue
        kept = set()
        for at, (name, ways, was_required) in enumerate(former):
            for way in ways:
                same = [it for it in (now[path][at : at + 1] if way == "place" else now[path]) if way in it[1]]
                same = [it for it in same if it[0] == name or "name" not in ways]
                kept |= {it[0] for it in same}
                if not same:
                    yield f"{path} no longer takes {name} by {way}"
                elif same[0][2] and not was_required:
                    yield f"{path} requires {name}"
        yield from (f"{path} requires {name}" for name, _, is_required in now[path] if is_required and name not in kept)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["record", clients, release]:
            lines = [f"{json.dumps(path)}: {json.dumps(it)}" for path, it in sorted(describe(Path(clients).resolve()).items())]
            (HERE / release / RECORD).write_text("{\n" + ",\n".join(lines) + "\n}\n")
        case ["compare", clients]:
            today, records = describe(Path(clients).resolve()), sorted(HERE.glob(f"*/{RECORD}"))
            lines = {it.parent.name: list(breaks(json.loads(it.read_text()), today)) for it in records}
            found = exceptions.judge(lines, exceptions.read("clients"))
            print(f"compared with {', '.join(record.parent.name for record in records)}", *found, sep="\n")
            sys.exit(bool(found))
        case _:
            sys.exit("usage: clients.py record CLIENTS COMMIT | compare CLIENTS")
