"""A release of a library that changes what docs/internals/python-internals.md lists is refused at the setup."""

import os
import re
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

SOURCE = Path(__file__).parents[3] / "clients/python/src"
START = """
from onceward_client import AsyncOnceward, Onceward, asgi, wsgi
blocking, client = Onceward("http://fake"), AsyncOnceward("http://fake")
"""
IDEMPOTENCY = "import fastapi; asgi.Idempotency(None, client, account=str)"
ROUTES = "from onceward_client.fastapi import Routes; Routes(client).idempotent(account=str)"
RECEIPTS = "import sqlalchemy; wsgi.Idempotency(str, blocking, account=str, database=str)"
SWEEP = "import sqlalchemy.orm; blocking.sweep(sqlalchemy.orm.Session())"
BLOCKS = """
from django.conf import settings; settings.configure(ONCEWARD={"nodes": ["http://fake"]})
from onceward_client.django import idempotent; idempotent(account=str, database="default")
"""
BYPASS = "Connection._commit_impl(self.connection,"
UNWRAP = "__import__('inspect').unwrap"
UNWRAPPED = f"{UNWRAP}(type(self.pool).connect)(self.pool)"
#: A file, a text and its replacement, and a setup. Most changes keep all names, and only bypass one of them.
CHANGES = {
    "background tasks": ("starlette/background.py", "await task()", "await task.func()", IDEMPOTENCY),
    "dependencies": ("fastapi/dependencies/utils.py", "use_cache=use_cache", "use_cache=True", ROUTES),
    "yield": ("fastapi/dependencies/utils.py", "await _solve_generator(", f"await {UNWRAP}(_solve_generator)(", IDEMPOTENCY),
    "atomic blocks": ("django/db/transaction.py", "atomic_blocks.append(self)", "atomic_blocks += [self]", BLOCKS),
    "a commit that": ("sqlalchemy/engine/base.py", "self.connection._commit_impl(", BYPASS, SWEEP),
    "a block around": ("sqlalchemy/engine/util.py", "_trans_subject", "renamed", RECEIPTS),
    "scoped_session": ("sqlalchemy/orm/scoping.py", "self.registry.clear()", "self.registry.registry.clear()", RECEIPTS),
    "a thread waits": ("sqlalchemy/engine/base.py", "self.pool.connect()", UNWRAPPED, RECEIPTS),
}


def errors_of(code: str, *path: Path) -> str:
    env = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (*path, SOURCE)))}
    return subprocess.run([sys.executable, "-c", START + code], env=env, capture_output=True, text=True).stderr


@pytest.mark.parametrize("ability", CHANGES)
def test_a_release_that_behaves_differently_is_refused(tmp_path: Path, ability: str) -> None:
    file, old, new, setup = CHANGES[ability]
    spec = find_spec(package := file.split("/")[0])
    assert spec and spec.origin
    shutil.copytree(Path(spec.origin).parent, tmp_path / package)
    code = (tmp_path / file).read_text()
    assert old in code
    (tmp_path / file).write_text(code.replace(old, new))
    errors = errors_of(setup, tmp_path)
    assert re.search(rf"(?i)RuntimeError: onceward-client can't .*{ability}.* with this release of {package}", errors), errors


def test_the_check_of_sqlalchemy_calls_no_listener_of_the_application() -> None:
    listeners = """
from sqlalchemy import Engine, Pool, event
from sqlalchemy.orm import Session
of_engines = "begin commit connect do_connect engine_connect before_cursor_execute handle_error"
for kind, names in (Session, "after_begin after_commit do_orm_execute"), (Engine, of_engines), (Pool, "connect checkout"):
    for name in names.split():
        event.listen(kind, name, lambda *_: 1 / 0)
"""
    assert errors_of(listeners + RECEIPTS) == ""


def test_only_the_bindings_of_orms_read_a_frame_or_swap_a_class() -> None:
    pattern = re.compile(r"_getframe|currentframe|walk_stack|walk_tb|\.f_[a-z]+\b|[a-z]{2}_frame\b|__class__|__mro__")
    found = [path for path in SOURCE.rglob("*.py") if pattern.search(path.read_text())]
    assert [path.name for path in found if path.parent.name != "_sqlalchemy"] == ["_django_blocks.py"]


def test_the_app_for_receipts_refuses_a_django_without_composite_keys() -> None:
    setup = """
import django; from django.conf import settings
django.VERSION = (5, 1, 9, "final", 0); settings.configure(INSTALLED_APPS=["onceward_client.receipts"]); django.setup()
"""
    assert "ImproperlyConfigured: onceward_client.receipts needs Django 5.2" in errors_of(setup)
