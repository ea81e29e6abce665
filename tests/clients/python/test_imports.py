"""The package's modules import each other in one direction. Imports inside functions and for types count, too."""

import ast
from collections.abc import Iterator
from graphlib import TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

PACKAGE = Path(__file__).parents[3] / "clients/python/src/onceward_client"
FILES = {".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts): path for path in PACKAGE.rglob("*.py")}
#: From the bottom up. What users import is at the top.
LAYERS = ["core", "receipts", "_middleware", "public"]


def imports_of(module: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(FILES[module].read_text())):
        if isinstance(node, ast.ImportFrom):
            base = resolve_name("." * node.level + (node.module or ""), module.rpartition(".")[0])
            for alias in node.names:
                yield from [name for name in (f"{base}.{alias.name}", base, f"{base}.__init__") if name in FILES][:1]


def layer_of(module: str) -> int:
    name = module.split(".")[1]
    # Django finds a command and the configuration only in the folder of their app.
    is_of_app = ".management." in module or module.endswith(".receipts.apps")
    is_public = name in ("__init__", "_client") or is_of_app or not (name.startswith("_") or name in LAYERS)
    return LAYERS.index("public" if is_public else name if name in LAYERS else "core")


def test_no_module_imports_a_higher_layer() -> None:
    assert {(module, used) for module in FILES for used in imports_of(module) if layer_of(used) > layer_of(module)} == set()


def test_no_imports_form_a_cycle() -> None:
    TopologicalSorter({module: set(imports_of(module)) for module in FILES}).prepare()
