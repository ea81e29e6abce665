"""The lines of docs/behind-a-gate.md in Rails, on both databases. The rows and the cluster's messages judge."""

import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import pytest

HERE = Path(__file__).parent
PAGE = (HERE.parents[1] / "docs/behind-a-gate.md").read_text()
TABLES = dict(zip(["postgresql", "mysql2"], re.findall(r"```sql\n(.*?)```", PAGE, re.DOTALL), strict=True))
NODE, GATE = os.environ["ONCEWARD_NODES"].split()[0], os.environ["GATES"].split()[0]
http = httpx.Client(timeout=100, trust_env=False, limits=httpx.Limits(max_keepalive_connections=0))


def until(look):
    end = time.monotonic() + 120
    while True:
        with suppress(httpx.TransportError):
            if found := look():
                return found
        assert time.monotonic() < end, "this never happened"
        time.sleep(0.1)


def free_port():
    """Ports from 20000 on belong to the nodes of tests, and to outgoing connections."""
    while True:
        with suppress(OSError), socket.create_server(("127.0.0.1", 10_000 + uuid.uuid4().int % 10_000)) as listener:
            return listener.getsockname()[1]


def start_database(adapter, directory, ending):
    """Returns the URL of an empty database."""
    port, options = free_port(), {"cwd": directory, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    if adapter == "postgresql":
        # PostgreSQL refuses to run as root.
        options["user"] = "nobody" if os.geteuid() == 0 else None
        shutil.chown(directory, options["user"] or os.geteuid())
        subprocess.check_call(["initdb", "-NUtest", "-Atrust", "-EUTF8", "--locale=C", "data"], **options)
        command, stop = ["postgres", "-Ddata", "-h127.0.0.1", f"-p{port}", "-k", ""], signal.SIGQUIT
        url = f"postgresql://test@127.0.0.1:{port}/postgres"
    else:
        mysqld = ["mysqld", "--no-defaults", "--user=root", f"--datadir={directory}/data"]
        subprocess.check_call([*mysqld, "--initialize-insecure"], **options)
        Path(directory, "init.sql").write_text("CREATE DATABASE till;\n")
        listening = ["--bind-address=127.0.0.1", f"--port={port}", f"--socket={directory}/socket", "--mysqlx=OFF"]
        command, stop = [*mysqld, *listening, f"--init-file={directory}/init.sql"], signal.SIGKILL
        url = f"mysql2://root@127.0.0.1:{port}/till?encoding=utf8mb4"
    ending.callback(ending.enter_context(subprocess.Popen(command, **options)).send_signal, stop)
    return url


class Till:
    def __init__(self, adapter, recipe, database):
        self.adapter, self.url, self.server = adapter, f"http://127.0.0.1:{free_port()}", None
        self._env = os.environ | {"RECIPE": recipe, "DATABASE_URL": database, "ONCEWARD_URL": NODE}

    def restart(self):
        self.stop()
        command = ["puma", "--quiet", "-e", "production", "-b", self.url.replace("http", "tcp"), HERE / "apps/once.ru"]
        self.server = subprocess.Popen(command, cwd=self._env["RECIPE"], env=self._env)
        until(lambda: self.run("SELECT 1").is_success)

    def stop(self):
        if self.server:
            self.server.kill()
            self.server.wait()

    def run(self, statement):
        return http.post(f"{self.url}/sql", content=statement, headers={"content-type": "text/plain"})

    def sweep(self):
        http.post(f"{self.url}/sweep").raise_for_status()

    def pay(self, ref, key="k", url=GATE, **headers):
        """The ref is also the API key."""
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        headers |= {"host": f"{self.adapter}.test", "x-api-key": ref, "idempotency-key": key}
        return http.post(f"{url}/payments", json={"ref": ref}, headers=headers)

    def retry(self, ref, **options):
        return until(lambda: (answer := self.pay(ref, **options)).status_code not in (409, 503, 504) and answer).json()

    def payments(self, ref):
        return self.run(f"SELECT id, ref FROM payments WHERE ref = '{ref}' ORDER BY id").json()

    def account(self, ref):
        return http.post(f"{NODE}/v1/gates/{self.adapter}/account", json={"credential": ref}).json()["account"]

    def events(self, ref):
        found = http.get(f"{NODE}/api/v1/app/{self.account(ref)}/msg").json()
        return sorted((message["payload"] for message in found.get("data", [])), key=lambda payment: payment["id"])


@pytest.fixture(scope="module", params=TABLES)
def till(request, tmp_path_factory):
    adapter, recipe = request.param, tmp_path_factory.mktemp("recipe")
    for name, code in re.findall(r"```(?:ruby|yaml) (\S+)\n(.*?)```", PAGE, re.DOTALL):
        (recipe / name).write_text(code)
    with tempfile.TemporaryDirectory() as directory, ExitStack() as ending:
        till = Till(adapter, str(recipe), start_database(adapter, directory, ending))
        ending.callback(till.stop)
        till.restart()
        # A payment has no unique column that could hide a duplicate.
        for statement in [*TABLES[adapter].split(";")[:-1], "CREATE TABLE payments (id serial PRIMARY KEY, ref text)"]:
            till.run(statement).raise_for_status()
        gate = (recipe / "payments.yaml").read_text().replace("http://127.0.0.1:8080", f"{till.url}\n    hosts: [{adapter}.test]")
        (recipe / "payments.yaml").write_text(gate.replace("  payments:", f"  {adapter}:"))
        subprocess.check_call([os.environ["ONCEWARD_BIN"], "apply", "--url", NODE, "-f", recipe / "payments.yaml"])
        until(lambda: till.pay(adapter).status_code == 201)
        yield till


@pytest.fixture
def ref():
    return uuid.uuid4().hex


def test_without_a_crash_the_sweep_adds_no_event(till, ref):
    paid = [till.retry(ref, key=key) for key in ("k", "K")]
    assert paid == till.payments(ref) == till.events(ref)
    till.sweep()
    assert (till.events(ref), till.run("SELECT id FROM handled_requests WHERE event_type IS NOT NULL").json()) == (paid, [])


@pytest.mark.parametrize("moment", ["before", "after"])
@pytest.mark.parametrize("steps", ["retry sweep", "sweep retry", "sweep"])
def test_a_kill_around_the_commit_leaves_one_payment_with_one_event_or_neither(till, ref, moment, steps):
    assert till.pay(ref, x_die=moment).status_code == 504
    till.restart()
    assert (len(till.payments(ref)), till.events(ref)) == (moment == "after", [])
    for step in steps.split():
        if step == "retry":
            assert [till.retry(ref)] == till.payments(ref)
        else:
            till.sweep()
        assert till.events(ref) == till.payments(ref)
    assert len(till.payments(ref)) == (moment == "after" or "retry" in steps)


@pytest.mark.parametrize("failure", [{"x_fail": "before"}, {"x_raise": "before"}, {"x_raise": "after"}], ids=str)
def test_a_failure_is_not_replayed(till, ref, failure):
    assert till.pay(ref, **failure).status_code == 500
    assert [till.retry(ref)] == till.payments(ref) == till.events(ref)


@pytest.mark.parametrize(
    ("order", "moment", "status"),
    [("roll_back", "before", 422), ("roll_back", "service", 422), ("duplicate", "before", 409), ("render", "before", 402)],
)
def test_a_refusal_of_the_app_reaches_the_caller_and_pays_nothing(till, ref, order, moment, status):
    assert (till.pay(ref, **{f"x_{order}": moment}).status_code, till.payments(ref), till.events(ref)) == (status, [], [])


def test_calls_that_overlap_pay_once_and_another_request_is_refused(till, ref):
    direct = {"url": till.url, "onceward_account": "ann"}
    with ThreadPoolExecutor(4) as threads:
        answers = list(threads.map(lambda _: till.pay(ref, x_linger="before", **direct).json(), range(4)))
    assert (answers, till.pay("other", **direct).status_code) == (till.payments(ref) * 4, 422)
