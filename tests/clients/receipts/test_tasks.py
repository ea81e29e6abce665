"""`once` and `handle_webhook` for slow work and for work that crashes, and what a person does without a receipt."""

import asyncio
import os
import re
import subprocess
from datetime import datetime, timezone

import pytest
from kit import http, messages, name, onceward, record, until
from sqlalchemy import create_engine, create_mock_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from standardwebhooks import Webhook

from onceward_client import AsyncOnceward, Fenced, OtherRequest

NODES = os.environ["ONCEWARD_NODES"].split()
PAY = text("INSERT INTO payments (ref) VALUES ('task') RETURNING id")


def renewed(account, key):
    first = record(account, key)["lease_expires_at"]
    return until(lambda: record(account, key)["lease_expires_at"] > first)


def test_once_renews_takes_over_and_forgets_as_it_is_told():
    account, options = name(), {"lease": 2, "on_lease_expiry": "takeover", "ttl": 1}
    with pytest.raises(ZeroDivisionError):
        onceward.once(account, "k", lambda: 1 / 0, **options)
    assert onceward.once(account, "k", lambda: renewed(account, "k"), **options)
    until(lambda: onceward.once(account, "k", lambda: "again") == "again")


def test_the_handler_of_a_webhook_keeps_its_lease_until_it_hangs():
    sender, secret, now = name(), "whsec_" + "a" * 32, datetime.now(timezone.utc)
    headers = {"webhook-id": "m", "webhook-timestamp": str(int(now.timestamp()))}
    headers["webhook-signature"] = Webhook(secret).sign("m", now, "{}")
    assert onceward.handle_webhook(sender, secret, headers, "{}", lambda _: renewed(sender, "m"), lease=2)

    def hang(_):
        assert onceward.handle_webhook(other, secret, headers, "{}", print)

    with pytest.raises(Fenced):
        onceward.handle_webhook(other := name(), secret, headers, "{}", hang, lease=1, renew_for=0.5)


def test_long_work_of_once_keeps_its_lease_with_a_warning(monkeypatch, caplog):
    monkeypatch.setattr("onceward_client._attempts.RENEW_MAX", 0)
    assert onceward.once(account := name(), "k", lambda: renewed(account, "k"), lease=2, on_lease_expiry="takeover")
    assert caplog.text.count("renew_for") == 1


def test_an_integer_key_or_account_stands_for_its_digits():
    number = int(name()[1:], 16)
    assert (onceward.once(number, 7, lambda: 1), onceward.once(str(number), "7", lambda: 2)) == (1, 1)
    with onceward.reserve([("5/year", number, 5)]):
        assert not onceward.check("5/year", str(number)).allowed


def test_a_cancelled_task_is_rolled_back_and_a_committed_one_is_found(postgres):
    database, account, client = postgres("flask"), name(), AsyncOnceward(NODES, deadline=100)

    async def main():
        engine = create_async_engine(database.url.replace("postgresql", "postgresql+asyncpg"))
        async with client, AsyncSession(engine) as session:

            async def cancelled():
                await session.execute(PAY)
                await session.commit()
                raise asyncio.CancelledError

            with pytest.raises(asyncio.CancelledError):
                await client.once(account, "k", cancelled, database=session)
            paid = await client.once(account, "k", lambda: session.scalar(PAY), database=session)
            await client.request("DELETE", f"/v1/idempotency/{account}/k")
            with pytest.raises(OtherRequest):
                await client.once(account, "k", None, database=session, fingerprint="other")
            assert await client.once(account, "k", None, database=session) == paid
        await engine.dispose()
        return paid

    assert [{"id": asyncio.run(main()), "ref": "task"}] == database.payments("task")


def test_what_cannot_hold_a_receipt_is_refused_by_name(postgres):
    engine = create_engine(postgres("flask").url.replace("postgresql", "postgresql+psycopg"), isolation_level="AUTOCOMMIT")
    wrong = {"not mysql": Session(create_mock_engine("mysql://", None)), "AUTOCOMMIT": Session(engine), "a session": engine}
    for words, database in wrong.items():
        with pytest.raises(Exception, match=words):
            onceward.once(name(), "k", pytest.fail, database=database)


def test_a_gauge_shows_a_key_until_a_person_settles_it_with_its_message():
    def waiting():
        pattern = r"(?m)^onceward_idempotency_keys_indeterminate (\d+)"
        return sum(int(re.search(pattern, http.get(f"{node}/metrics").text)[1]) for node in NODES)

    def settle(number):
        outcome = {"response": {"status": 200, "body": "7"}, "messages": [{"eventType": "paid", "payload": {"id": number}}]}
        return onceward.request("POST", "/v1/idempotency/settle", {"account": account, "key": "k"} | outcome)

    account = name()
    with pytest.raises(ZeroDivisionError):
        onceward.once(account, "k", lambda: 1 / 0, lease=0.1)
    until(lambda: waiting() == 1)
    assert (settle(7).status_code, record(account, "k")["state"]) == (404, "indeterminate")
    onceward.request("POST", "/api/v1/app", {"name": account, "uid": account})
    options = ["--url", NODES[0], "--body", "7", "--message", '{"eventType": "paid", "payload": {"id": 7}}']
    subprocess.check_call([os.environ["ONCEWARD_BIN"], "key", "settle", account, "k", *options])
    assert (len(settle(7).json()["messages"]), settle(8).status_code) == (1, 409)
    assert (onceward.once(account, "k", None), messages(account)) == (7, [{"id": 7}])
    until(lambda: waiting() == 0)
