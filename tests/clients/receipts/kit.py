"""Processes, databases and applications for the tests here."""

import json
import os
import re
import signal
import socket
import sqlite3
import subprocess
import sys
import time
import uuid
from contextlib import closing, suppress
from pathlib import Path

import httpx
import psycopg

from onceward_client import Onceward

HERE, JAVASCRIPT = Path(__file__).parent, os.environ["JAVASCRIPT_PROJECT"]
HEADINGS = ["Prisma", "Prisma 7", "Drizzle", "Kysely", "Knex", "TypeORM", "Sequelize"]
ORMS = [heading.lower().replace(" ", "") for heading in HEADINGS]
IN_NODE = {"express": "apps/till.mjs"} | dict.fromkeys(ORMS, "apps/till-orm.mjs")
PROGRAMS = {kind: ["node", script] for kind, script in IN_NODE.items()}
IN_GO = ["golang", "gin-pgx", "echo-pgx"]
PROGRAMS |= {kind: [os.environ.get("GO_TILL")] for kind in IN_GO} | {"nest": ["node", "apps/nest/main.js"]}
onceward = Onceward(os.environ["ONCEWARD_NODES"].split(), deadline=100)
http = httpx.Client(timeout=100, trust_env=False, limits=httpx.Limits(max_keepalive_connections=0))

# A payment has no unique column that could hide a duplicate. Its transaction can order what happens at its COMMIT.
PAYMENTS = """
    CREATE TABLE payments (id serial PRIMARY KEY, ref text, amount integer);
    CREATE FUNCTION at_commit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        EXECUTE coalesce(nullif(current_setting('test.at_commit', true), ''), 'SELECT'); RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON payments INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION at_commit();
    CREATE FUNCTION fail(code integer) RETURNS void LANGUAGE plpgsql AS $$ BEGIN RAISE USING ERRCODE = code; END $$;
"""


def at_commit(statement):
    return f"SELECT set_config('test.at_commit', '{statement}', true)"


def name():
    return "n" + uuid.uuid4().hex


def until(look):
    end = time.monotonic() + 120
    while not (found := look()):
        assert time.monotonic() < end, "this never happened"
        time.sleep(0.05)
    return found


def free_port():
    """Ports from 20000 on belong to the nodes of tests, and to outgoing connections."""
    while True:
        with suppress(OSError), socket.create_server(("127.0.0.1", 10_000 + uuid.uuid4().int % 10_000)) as listener:
            return listener.getsockname()[1]


def recipe(heading, page="recipes", language=r"\w+"):
    section = (HERE.parents[2] / f"docs/{page}.md").read_text().split(f"## {heading}\n")[1]
    code = re.search(rf"```{language}\n(.*?)```", section, re.DOTALL)[1]
    assert len(code.splitlines()) < 15
    return code


def messages(account):
    """The payloads that the cluster has for the endpoints of an account."""
    found, query = [], ""
    while (answer := onceward.request("GET", f"/api/v1/app/{account}/msg?limit=250{query}")).status_code != 404:
        found += [message["payload"] for message in answer.json()["data"]]
        if answer.json()["done"]:
            break
        query = f"&iterator={answer.json()['iterator']}"
    return found


def record(account, key):
    return onceward.request("GET", f"/v1/idempotency/{account}/{key}").json()


class Process:
    def __init__(self, command, **options):
        self._start = lambda: subprocess.Popen(command, start_new_session=True, **options)
        self.running = self._start()

    def signal(self, number):
        with suppress(ProcessLookupError):
            os.killpg(self.running.pid, number)

    def kill(self):
        self.signal(signal.SIGKILL)
        self.running.wait()

    def restart(self):
        self.kill()
        self.running = self._start()


class Database:
    def __init__(self, url):
        self.url, self.is_postgres = url, url.startswith("postgresql")

    def connect(self):
        if self.is_postgres:
            return psycopg.connect(self.url, autocommit=True)
        return closing(sqlite3.connect(self.url.removeprefix("sqlite:///"), timeout=100, isolation_level=None))

    def rows(self, statement):
        with self.connect() as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def payments(self, ref):
        return [{"id": number, "ref": ref} for (number,) in self.rows(f"SELECT id FROM payments WHERE ref = '{ref}'")]

    def has_waiter(self):
        return self.rows("SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()")

    def options(self, kind, **more):
        """The options of a process that uses this database."""
        path = f"{os.environ['PYTHONPATH']}:{HERE}/apps"
        lines = {heading.lower().replace(" ", ""): recipe(heading, "receipts") for heading in ("JavaScript", *HEADINGS)}
        more |= {"LINES": json.dumps(lines), "DATABASE_URL": self.url}
        return {"cwd": JAVASCRIPT, "env": os.environ | {"DATABASE": self.url, "KIND": kind, "PYTHONPATH": path} | more}

    def manage(self, kind, *arguments):
        program = [sys.executable, "-m", "till_django" if "django" in kind else "till_sqlalchemy"]
        command = [*PROGRAMS.get(kind, program), *arguments]
        return subprocess.check_output(command, text=True, **self.options(kind))


class App(Process):
    """The test holds its socket, so requests wait while it restarts."""

    def __init__(self, kind, database, log=None, **variables):
        self.kind, self.database, self._listener = kind, database, socket.create_server(("127.0.0.1", 0), backlog=2_048)
        self.url, fd = f"http://127.0.0.1:{self._listener.getsockname()[1]}", self._listener.fileno()
        server = f"gunicorn --threads 8 --no-control-socket --timeout 300 --bind fd://{fd}"
        if "async" in kind or "fastapi" in kind:
            server = f"uvicorn --no-access-log --lifespan off --fd {fd}"
        command = [sys.executable, "-m", *server.split(), f"till_{kind.split('-')[0]}:app"]
        command = [*PROGRAMS[kind], str(fd)] if kind in PROGRAMS else command
        super().__init__(command, pass_fds=[fd], stderr=log, **database.options(kind, **variables))

    def pay(self, ref, path="pay", user=None, key=None, timeout=100, **orders):
        """Returns `None` without an answer. The ref is also the account and the key, unless those are given."""
        headers = {f"x-{name}": str(value) for name, value in orders.items()}
        headers |= {"x-user": user or ref, "idempotency-key": key or ref}
        with suppress(httpx.TransportError):
            return http.post(f"{self.url}/{path}?ref={ref}", headers=headers, timeout=timeout)

    def write(self, ref, user, job=False, fail=False, timeout=100):
        """Pays without a key, in the request or in a job that it starts."""
        query = {"ref": ref} | {option: 1 for option, is_set in {"job": job, "fail": fail}.items() if is_set}
        with suppress(httpx.TransportError):
            return http.post(f"{self.url}/plain", params=query, headers={"x-user": user}, timeout=timeout)

    def retry(self, ref, **options):
        """Retries as a client does, while the outcome is open."""
        return until(lambda: None if is_open(answer := self.pay(ref, **options)) else answer)

    def sweep(self):
        return http.post(f"{self.url}/sweep").raise_for_status().json()


def is_open(answer):
    return answer is None or answer.status_code in (503, 504) or (answer.status_code == 409 and "in_progress" in answer.text)
