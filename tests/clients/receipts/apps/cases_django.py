"""Tests as a user of Django writes them, with the fake cluster and `ATOMIC_REQUESTS`."""

from __future__ import annotations

import unittest
from contextlib import suppress
from itertools import product
from unittest.mock import Mock, patch

from till_django import Payment, urlpatterns

# isort: split
from django.apps import apps
from django.contrib.admin import AdminSite
from django.core import serializers
from django.core.exceptions import PermissionDenied
from django.core.files.base import ContentFile
from django.core.management import call_command
from django.db import DatabaseError, connection, transaction
from django.db.models.signals import post_delete
from django.http import HttpRequest, HttpResponse
from django.test import TransactionTestCase
from django.urls import path
from django.views.decorators.http import require_POST
from ninja import NinjaAPI, Router, Schema, Status
from ninja.errors import HttpError
from ninja.testing import TestClient
from rest_framework.decorators import api_view
from rest_framework.exceptions import APIException, ValidationError

from onceward_client.django import idempotent, limit
from onceward_client.receipts.models import Receipt
from onceward_client.testing import FakeCluster

keyed = idempotent(account=lambda _: "ann", database="default", required=True)
api = NinjaAPI(auth=lambda request: request.headers["x-user"])


class Order(Schema):
    ref: str


def declining(error):
    def view(request):
        Payment.objects.create(ref="declined")
        if "undo" in request.GET:
            transaction.set_rollback(True)
        if "keep" in request.GET:
            request.onceward.keep()
        raise error

    return view


@api.post("/pay", response={201: Order})
@idempotent(account=lambda request: request.auth, database="default")
def pay(request, order: Order, response: HttpResponse):
    response["location"] = "/1"
    return Status(201, Payment.objects.create(ref=order.ref))


api.post("/decline")(keyed(declining(HttpError(402, "declined"))))
for number, ours in enumerate([limit("99/s"), *(idempotent(account=lambda _: "ann", database=one) for one in (None, "default"))]):
    api.post(f"/atomic{number}")(transaction.atomic(ours(declining(HttpError(403, "declined")))))
    view = transaction.atomic(require_POST(ours(declining(PermissionDenied))))
    urlpatterns += [path(f"atomic{number}", view), path(f"exempt{number}", transaction.non_atomic_requests(view))]
api.post("/atomic")(transaction.atomic(keyed(lambda request: Payment.objects.create(ref="1").pk)))
urlpatterns += [
    path("decline", keyed(declining(PermissionDenied))),
    path("inside", api_view(["POST"])(keyed(declining(ValidationError)))),
    path("outside", keyed(api_view(["POST"])(declining(ValidationError)))),
]


def counting(refuse):
    def view(request):
        Payment.objects.create(ref="wrong pin")
        return refuse(int(request.GET["status"]))

    return view


def raising(make):
    def refuse(status):
        raise make(status)

    return refuse


BLOCKS = {
    "bare": transaction.atomic,
    "alias": transaction.atomic(using="default"),
    "no savepoint": transaction.atomic(savepoint=False),
}


def writing(request):
    with suppress(ZeroDivisionError, DatabaseError):
        match request.GET["how"]:
            case "plain":
                Payment.objects.create(ref="1")
            case "get_or_create":
                Payment.objects.get_or_create(ref="1")
            case "no row":
                Payment.objects.filter(ref="none").update(amount=1)
            case "failed statement":
                Payment.objects.create(amount=1 << 40)
            case "failed cursor":
                connection.cursor().execute("SELECT 1 / 0")
            case "duplicate":
                Payment.objects.create(pk=Payment.objects.create(ref="1").pk)
            case "read":
                Payment.objects.filter(ref__iexact="a", amount__in=[1, 2]).count()
            case "built-in":
                connection.cursor().execute("SELECT round(5::NUMERIC(10, 2)), pg_advisory_xact_lock(1)")
                Payment.objects.filter(ref="none").update(ref="1")
            case "function":
                connection.cursor().execute("SELECT fee()")
            case "callproc":
                connection.cursor().callproc("fee")
            case how if how in BLOCKS:
                BLOCKS[how](lambda: Payment.objects.create(ref="1"))()
            case how:
                with transaction.atomic():
                    Payment.objects.create(ref="1").pk // (how == "block")
    return HttpResponse(status=403)


def with_failing_callback(_):
    transaction.on_commit(lambda: 1 / 0)
    return HttpResponse(Payment.objects.create(ref="1").pk, status=201)


KEY = {"idempotency-key": "k"}
optional, REFUSING = idempotent(account=lambda _: "ann", database="default"), ["/ninja/refuse"]
api.post("/refuse")(optional(counting(raising(lambda status: HttpError(status, "wrong")))))
RETURNS, RAISES = counting(lambda status: HttpResponse(status=status)), counting(raising(lambda _: PermissionDenied))
IN_REST = counting(raising(lambda status: type("Refused", (APIException,), {"status_code": status})))
for view, around in product([RETURNS, RAISES, IN_REST], [lambda view: view, transaction.non_atomic_requests, transaction.atomic]):
    views = [api_view(["POST"])(optional(view)), optional(api_view(["POST"])(view))] if view is IN_REST else [optional(view)]
    for one in views:
        REFUSING.append(f"/refuse{len(REFUSING)}")
        urlpatterns.append(path(REFUSING[-1][1:], around(one)))
urlpatterns += [path("ninja/", api.urls), path("required", transaction.non_atomic_requests(keyed(writing)))]
urlpatterns += [path("optional", transaction.non_atomic_requests(optional(writing)))]
urlpatterns += [path("callback", idempotent(account=lambda _: "ann")(with_failing_callback))]
urlpatterns += [path("setting", writing), path("own", transaction.non_atomic_requests(transaction.atomic(writing)))]


class MockingClient(TestClient):
    """Older releases of Ninja, such as 1.5, give the view a mock."""

    def _call(self, view, request, arguments):
        mock = Mock(spec=HttpRequest, body=request.body.decode())
        for name in "method", "path", "META", "headers", "GET", "POST", "FILES", "COOKIES":
            setattr(mock, name, getattr(request, name))
        return super()._call(view, mock, arguments)


class Cases(TransactionTestCase):
    def setUp(self):
        self.enterContext(self.settings(ONCEWARD={"nodes": "fake", "transport": FakeCluster()}))
        Payment.objects.all().delete()

    def post(self, url, key="k", user="ann"):
        headers = {"x-user": user} | ({"idempotency-key": key} if key else {})
        return self.client.post(url, {"ref": "1"}, "application/json", headers=headers)

    def test_a_case_has_no_receipt_of_another(self):
        self.assertEqual((self.post("/pay?ref=1").status_code, Payment.objects.count()), (201, 1))

    test_nor_has_the_next = test_a_case_has_no_receipt_of_another

    def test_the_model_needs_no_migration(self):
        call_command("makemigrations", "onceward_receipts", check=True)

    def test_the_admin_can_register_all_models(self):
        at_once, one_by_one = AdminSite(), AdminSite()
        at_once.register(apps.get_models())
        for model in apps.get_models():
            one_by_one.register(model)
        for site in at_once, one_by_one:
            self.assertEqual([model for model in apps.get_models() if not site.is_registered(model)], [Receipt])

    def test_a_change_of_one_receipt_spares_the_same_key_of_another_account(self):
        for user in "ann", "bob":
            self.post("/ninja/pay", user=user)
        rows, receipt = Receipt.objects.filter(key="k").order_by("account"), Receipt.objects.get(account="ann")
        receipt.unsent = "[]"
        Receipt.objects.bulk_update([receipt], ["unsent"])
        self.assertEqual(list(rows.filter(unsent="[]").values_list("account")), [("ann",)])
        receipt.refresh_from_db()
        # With a listener, Django deletes by primary key.
        post_delete.connect(listener := lambda **_: None)
        self.addCleanup(post_delete.disconnect, listener)
        Receipt.objects.filter(account="ann").delete()
        self.assertEqual(list(rows.values_list("account")), [("bob",)])

    def test_the_model_tells_the_same_key_of_two_accounts_apart(self):
        for user in "ann", "bob":
            self.post("/ninja/pay", user=user)
        rows = Receipt.objects.filter(key="k").order_by("account").values()
        before, dump = list(rows.all()), serializers.serialize("json", Receipt.objects.all())
        Receipt.objects.get(account="ann").delete()
        self.assertEqual(list(rows.all()), before[1:])
        for loaded in serializers.deserialize("json", dump):
            loaded.save()
        self.assertEqual(list(rows.all()), before)

    def test_the_test_client_of_ninja_meets_limits_and_keys(self):
        bodies = [{"json": {"n": n}} for n in (1, 2)], [{"data": {"n": n}} for n in (1, 2)]
        bodies += ([{"FILES": {"file": ContentFile(content, "a.txt")}} for content in (b"1", b"2")],)
        for kind in TestClient, MockingClient:
            for first, other in bodies:
                self.setUp()
                Receipt.objects.all().delete()
                (router := Router()).post("/")(limit("4/hour")(keyed(lambda request: Payment.objects.create(ref="1").pk)))
                client, sent = kind(router), [("1", first), ("1", first), ("1", other), ("2", first), ("3", first)]
                statuses = [client.post("/", headers={"Idempotency-Key": key}, **body).status_code for key, body in sent]
                self.assertEqual((statuses, Payment.objects.count()), ([200, 200, 422, 200, 429], 2), (kind, first))

    def test_only_a_kept_refusal_is_committed(self):
        for url, status in {"/decline": 403, "/inside": 400, "/outside": 400, "/ninja/decline": 402}.items():
            for query, expected in {"": (status, 0), "?keep": (status, 1), "?keep&undo": (500, 0)}.items():
                self.post(url + query, url + query)
                retry = self.post(url + query, url + query)
                self.assertEqual((retry.status_code, Payment.objects.all().delete()[0]), expected, url)

    def test_an_atomic_above_our_decorator_rolls_back(self):
        for has_setting, place, number in product([True, False], ["/atomic", "/exempt", "/ninja/atomic"], range(3)):
            with patch.dict(connection.settings_dict, ATOMIC_REQUESTS=has_setting):
                for key in None, *[f"{has_setting} {place} {number}"] * 2:
                    self.assertEqual((self.post(f"{place}{number}", key).status_code, Payment.objects.count()), (403, 0), key)

    def test_an_atomic_between_ninja_and_a_receipt_commits_both(self):
        for has_setting in True, False:
            with patch.dict(connection.settings_dict, ATOMIC_REQUESTS=has_setting):
                first, retry = (self.post("/ninja/atomic", str(has_setting)) for _ in range(2))
            self.assertEqual((first.json(), retry["idempotent-replayed"]), (Payment.objects.latest("pk").pk, "true"))
        self.assertEqual((Payment.objects.count(), Receipt.objects.count()), (2, 2))

    def test_a_callback_of_the_view_that_raises_hides_no_commit(self):
        statuses = [self.client_class(raise_request_exception=False).post("/callback", headers=KEY).status_code for _ in range(2)]
        self.assertEqual((statuses, Payment.objects.count()), ([500, 201], 1))

    def test_the_user_of_ninja_is_the_account(self):
        for key, user, payments in [(None, "ann", 1), ("k", "ann", 2), ("k", "ann", 2), ("k", "bob", 3)]:
            answer = self.post("/ninja/pay", key, user)
            self.assertEqual((answer.status_code, answer.json(), answer["location"]), (201, {"ref": "1"}, "/1"))
            self.assertEqual(Payment.objects.count(), payments)

    def test_a_refusal_leaves_the_rows_that_it_leaves_without_a_key(self):
        for number, url in enumerate(REFUSING):
            for status in 403, 401:
                counts = []
                for key in None, f"{number} {status}":
                    statuses = {self.post(f"{url}?status={status}", key).status_code for _ in range(2 if key else 1)}
                    counts.append((statuses, Payment.objects.all().delete()[0]))
                (statuses, rows), keyed = counts
                self.assertEqual(keyed, (statuses, rows * (2 if statuses == {401} else 1)), url)

    def test_a_required_key_keeps_only_what_the_view_commits_itself(self):
        for how, rows in {"plain": 0, "get_or_create": 0, "failed block": 0, "block": 1, **dict.fromkeys(BLOCKS, 1)}.items():
            statuses = [self.post(f"/required?how={how}", how).status_code for _ in range(2)]
            self.assertEqual((statuses, Payment.objects.all().delete()[0]), ([403, 403], rows), how)

    def test_a_refusal_that_has_changed_no_row_frees_its_key(self):
        for how in "no row", "failed block", "failed statement", "failed cursor", "read", "built-in", "duplicate":
            answers = [self.post(f"/optional?how={how}", how) for _ in range(2)]
            self.assertEqual([(one.status_code, one.get("idempotent-replayed")) for one in answers], [(403, None)] * 2, how)

    def test_a_refusal_that_has_written_through_a_function_is_stored(self):
        connection.cursor().execute("CREATE FUNCTION fee() RETURNS void LANGUAGE sql AS 'INSERT INTO payments DEFAULT VALUES'")
        for how in "function", "callproc":
            statuses = [self.post(f"/optional?how={how}", how).status_code for _ in range(2)]
            self.assertEqual((statuses, Payment.objects.all().delete()[0]), ([403, 403], 1), how)

    def test_the_block_of_the_setting_is_not_the_views_own(self):
        options = {"account": lambda _: "ann", "database": "default", "required": True}
        with self.settings(MIDDLEWARE=["onceward_client.django.Idempotency"], ONCEWARD_IDEMPOTENCY=options):
            for url, has_setting, rows in ("/setting", True, 0), ("/own", True, 1), ("/own", False, 1):
                with patch.dict(connection.settings_dict, ATOMIC_REQUESTS=has_setting):
                    status = self.post(f"{url}?how=plain", f"{url} {has_setting}").status_code
                self.assertEqual((status, Payment.objects.all().delete()[0]), (403, rows), url)


unittest.main()
