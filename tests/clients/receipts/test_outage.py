"""Writes without keys while all nodes are down, in all languages at once. The caller stops and starts the nodes."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kit import App, messages, name, until

KINDS = ["django", "flask", "fastapi-async", "express", "knex", "golang", "gin-pgx"]
OUTAGE_S = 120


def order(state):
    """Waits until the nodes are up or down."""
    Path(os.environ["NODE_ORDERS"], state).touch()
    until(lambda: not Path(os.environ["NODE_ORDERS"], state).exists())


def test_rows_and_events_agree_in_their_order(postgres, started, tmp_path):
    def write(apps, account):
        """Two processes take turns, and one of them is killed now and then."""
        for number in range(60):
            app, is_job, fails = apps[number % 2], number % 3 == 0, number % 5 == 0
            answer = app.write(str(number), account, job=is_job, fail=fails)
            assert answer.status_code == (202 if is_job else 500 if fails else 201)
            if not fails:
                until(lambda: app.database.payments(str(number)))  # noqa: B023
            if number % 25 == 24:
                app.restart()
            time.sleep(OUTAGE_S / 60)

    databases, accounts = [postgres(kind) for kind in KINDS], [name() for _ in KINDS]
    log = (tmp_path / "log").open("a")
    pairs = [[started(App(kind, database, log)) for _ in range(2)] for kind, database in zip(KINDS, databases, strict=True)]
    order("down")
    with ThreadPoolExecutor(len(KINDS)) as threads:
        list(threads.map(write, pairs, accounts))
    order("up")
    for database, account in zip(databases, accounts, strict=True):
        until(lambda: not database.rows("SELECT 1 FROM onceward_receipts WHERE unsent IS NOT NULL"))  # noqa: B023
        rows = database.rows("SELECT ref, id FROM payments ORDER BY id DESC")
        assert (len(rows), [(message["ref"], message["id"]) for message in messages(account)]) == (48, rows)
