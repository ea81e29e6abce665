"""A release of a library that renames one of the private names that the client relies on is refused at the setup."""

import os
import re
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
START = """
from onceward_client import AsyncOnceward, Onceward, asgi, wsgi
blocking, client = Onceward("http://fake"), AsyncOnceward("http://fake")
"""
FLASK = "from onceward_client.flask import idempotent; idempotent(blocking, account=str)"
RATE_LIMIT = "import starlette; asgi.RateLimit(None, client, '1/s')"
IDEMPOTENCY = "import fastapi; asgi.Idempotency(None, client, account=str)"
ROUTES = "from onceward_client.fastapi import Routes; Routes(client)"
RECEIPTS = "import sqlalchemy; wsgi.Idempotency(str, blocking, account=str, database=str)"
SWEEP = "import sqlalchemy.orm; blocking.sweep(sqlalchemy.orm.Session())"
NINJA = """
from django.conf import settings; settings.configure(ONCEWARD={"nodes": ["http://fake"]})
import ninja; from onceward_client.django import idempotent; idempotent(account=str)(lambda request: None)
"""


@pytest.mark.parametrize(
    ("file", "name", "setup"),
    [
        ("flask/app.py", "start_response", FLASK),
        ("starlette/applications.py", "scope", RATE_LIMIT),
        ("starlette/middleware/base.py", "_StreamingResponse", IDEMPOTENCY),
        ("fastapi/routing.py", "fastapi_inner_astack", ROUTES),
        ("sqlalchemy/engine/base.py", "_commit_impl", RECEIPTS),
        ("sqlalchemy/engine/util.py", "_trans_subject", SWEEP),
        ("ninja/operation.py", "temporal_response", NINJA),
    ],
    ids=lambda value: value if value.isidentifier() else "",
)
def test_a_missing_name_is_an_error_that_names_it(tmp_path: Path, file: str, name: str, setup: str) -> None:
    package = file.split("/")[0]
    spec = find_spec(package)
    assert spec and spec.origin
    shutil.copytree(Path(spec.origin).parent, tmp_path / package)
    (tmp_path / file).write_text(re.sub(rf"\b{name}\b", "renamed", (tmp_path / file).read_text()))
    env = os.environ | {"PYTHONPATH": f"{tmp_path}:{ROOT}/clients/python/src"}
    errors = subprocess.run([sys.executable, "-c", START + setup], env=env, capture_output=True, text=True).stderr
    assert re.search(rf"RuntimeError: onceward-client relies on {name} in {package}\.", errors), errors


def test_the_page_lists_each_name_that_is_checked() -> None:
    from onceward_client._internals import INTERNALS

    page = (ROOT / "docs/internals/python-internals.md").read_text()
    rows = re.findall(r"^\| `([\w.]+)` \| (.*?) \| (.*?) \|", page, re.MULTILINE)
    listed = {(module, place.strip("`"), *re.findall(r"`(\w+)`", names)) for module, place, names in rows}
    assert listed == {(one.module, one.place, *one.names.split()) for one in INTERNALS}


def test_the_app_for_receipts_refuses_a_django_without_composite_keys() -> None:
    setup = """
import django; from django.conf import settings
django.VERSION = (5, 1, 9, "final", 0); settings.configure(INSTALLED_APPS=["onceward_client.receipts"]); django.setup()
"""
    errors = subprocess.run([sys.executable, "-c", setup], capture_output=True, text=True).stderr
    assert "ImproperlyConfigured: onceward_client.receipts needs Django 5.2" in errors
