"""`publish` with an alias of Django, as a job and as a user's tests call it."""

import asyncio
import threading
import unittest
import uuid
from contextlib import suppress
from unittest.mock import patch

from till_django import onceward, urlpatterns

# isort: split
import till
from asgiref.sync import async_to_sync, sync_to_async
from django.db import connection, transaction
from django.db.backends.signals import connection_created
from django.http import HttpResponse
from django.test import TestCase, override_settings
from django.urls import path

from onceward_client import AsyncOnceward, Onceward
from onceward_client.django import idempotent
from onceward_client.testing import FakeCluster

cluster = FakeCluster()
FAKE = {"nodes": ["fake"], "transport": cluster}


def numbers(account):
    response = onceward.request("GET", f"/api/v1/app/{account}/msg?limit=250").json()
    return [message["payload"]["n"] for message in reversed(response.get("data", []))]


def publish_some(publish):
    """Only the events 1 and 3 are committed."""
    with suppress(KeyError), transaction.atomic():
        publish({"n": 0})
        raise KeyError
    with transaction.atomic():
        with transaction.atomic():
            publish({"n": 1})
        with suppress(KeyError), transaction.atomic():
            publish({"n": 2})
            raise KeyError
        publish({"n": 3})
        yield


@idempotent(account=lambda _: "ann", database="default")
def view(request):
    with transaction.atomic():
        Onceward(**FAKE).publish("bob", "sold", {}, transaction="default")
    if request.onceward:
        request.onceward.publish("paid", {})
    return HttpResponse()


urlpatterns.append(path("sell", view))


class Job(unittest.TestCase):
    def setUp(self):
        self.account = uuid.uuid4().hex
        self.enterContext(patch("onceward_client.receipts._sweeper.TICK", 1_000))

    def test_only_what_is_committed_is_sent(self):
        with Onceward(**till.CLIENT, deadline=100) as client:
            list(publish_some(lambda payload: client.publish(self.account, "paid", payload, transaction="default")))
        self.assertEqual((numbers(self.account), onceward.unsent_age("default")), ([1, 3], 0))

    def test_the_async_client_joins_the_block_of_its_caller(self):
        def write(client):
            publish = async_to_sync(client.publish)
            list(publish_some(lambda payload: publish(self.account, "paid", payload, transaction="default")))

        async def run():
            async with AsyncOnceward(**till.CLIENT, deadline=100) as client:
                await sync_to_async(write)(client)

        asyncio.run(run())
        self.assertEqual(numbers(self.account), [1, 3])

    def test_autocommit_is_refused(self):
        with self.assertRaisesRegex(RuntimeError, "transaction.atomic"):
            onceward.publish(self.account, "paid", {}, transaction="default")

    def test_a_busy_sender_keeps_its_connection(self):
        threads = []
        connection.ensure_connection()
        connection_created.connect(note := lambda **_: threads.append(threading.current_thread()))
        self.addCleanup(connection_created.disconnect, note)
        with Onceward(**till.CLIENT, deadline=100) as client:
            for number in range(3):
                with transaction.atomic():
                    client.publish(self.account, "paid", {"n": number}, transaction="default")
                while len(numbers(self.account)) <= number:
                    pass
        self.assertEqual(len(threads), 1)

    def test_a_fake_has_the_event_right_after_the_commit(self):
        cluster.reset()
        for _ in publish_some(lambda payload: Onceward(**FAKE).publish("ann", "paid", payload, transaction="default")):
            self.assertEqual(cluster.messages, {})
        self.assertEqual(cluster.messages, {"ann": [("paid", {"n": 1}), ("paid", {"n": 3})]})


class UsersTests(TestCase):
    def test_the_end_of_the_outermost_block_stands_for_the_commit(self):
        account = uuid.uuid4().hex
        for _ in publish_some(lambda payload: onceward.publish(account, "paid", payload, transaction="default")):
            self.assertEqual(numbers(account), [])
        self.assertEqual(numbers(account), [1, 3])

    def test_the_block_of_the_case_is_no_transaction_of_the_app(self):
        with self.assertRaisesRegex(RuntimeError, "transaction.atomic"):
            onceward.publish("ann", "paid", {}, transaction="default")

    @override_settings(ONCEWARD=FAKE)
    def test_the_events_are_there_after_the_response(self):
        for has_setting in False, True:
            for headers, more in ({}, {}), ({"idempotency-key": str(has_setting)}, {"ann": [("paid", {})]}):
                cluster.reset()
                with patch.dict(connection.settings_dict, ATOMIC_REQUESTS=has_setting):
                    self.assertEqual(self.client.post("/sell", headers=headers).status_code, 200)
                self.assertEqual(cluster.messages, {"bob": [("sold", {})]} | more)


unittest.main()
