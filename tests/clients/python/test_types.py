"""What mypy reports about a user's file."""

import os
import re
import subprocess
import sys
from pathlib import Path

# Each line with a comment must have that error, and no other line any.
USER = """
import httpx, httpx2
from django.http import HttpRequest, HttpResponse
from fastapi import Depends
from flask import Flask
from flask.views import MethodView

from onceward_client import AsyncOnceward, Onceward, call_once, call_once_async, django, flask
from onceward_client.fastapi import Routes

app, onceward = Flask("app"), Onceward(["http://node"], on_fail_open=lambda limits: limits[0].upper())
Onceward(["http://node"], on_fail_open="log")  # arg-type

Onceward(["http://node"], lambda: "token", transport=httpx2.HTTPTransport(), proxies=["10.0.0.1"])
AsyncOnceward(["http://node"], transport=httpx.HTTPTransport())  # arg-type

old: list[httpx.Response] = [call_once("POST", "url"), call_once("POST", "url", client=httpx.Client())]
new: httpx2.Response = call_once("POST", "url", client=httpx2.Client())
async def pay() -> httpx2.Response: return await call_once_async("POST", "url", client=httpx2.AsyncClient())

@app.post("/orders/<int:order>")
@flask.limit(onceward, "5/minute")
def limited(order: int) -> str: return ""

@flask.idempotent(onceward, account=str)
async def keyed(order: int) -> str: return ""

class Orders(MethodView):
    @flask.limit(onceward, "5/minute")
    def post(self, order: int) -> str: return ""

@django.limit("5/minute")
@django.idempotent(account=str)
def view(request: HttpRequest, order: int) -> HttpResponse: return HttpResponse()

statuses: list[int] = [limited(1).status_code, keyed(order=1).status_code, Orders().post(1).status_code]
view(HttpRequest(), 1)
limited("1")  # arg-type
keyed(number=1)  # call-arg
Orders().post("1")  # arg-type
view(HttpRequest(), "1")  # arg-type

def user() -> str: return ""

routes = Routes(AsyncOnceward(["http://node"]))
routes.limit("api", key=Depends(user), plan=Depends(user), reserve={"tokens": Depends(user)}, when=lambda request: True)
routes.idempotent(account=Depends(user), database=Depends(user), required=True)
routes.limit("api", failopen=False)  # call-arg
routes.limit("api", timeout="1s")  # arg-type
routes.idempotent(account=Depends(user), requierd=True)  # call-arg
routes.idempotent(account="x-user")  # arg-type
"""


def test_mypy_knows_the_parameters_of_decorated_views_and_the_options_of_routes(tmp_path: Path) -> None:
    (tmp_path / "user.py").write_text(USER)
    source = Path(__file__).parents[3] / "clients/python/src"
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports", "silent", "user.py"]
    env = os.environ | {"MYPYPATH": str(source), "PYTHONPATH": ""}
    report = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True)
    found = {(int(line), code) for line, code in re.findall(r"^user.py:(\d+): error: .*\[(.*)\]$", report.stdout, re.MULTILINE)}
    wanted = {(number, line.split("# ")[1]) for number, line in enumerate(USER.splitlines(), 1) if "# " in line}
    assert found == wanted, report.stdout + report.stderr
