"""The shop's own tests: `manage.py test sales`."""

from __future__ import annotations

import contextlib
import re
import warnings
from typing import Any
from unittest import mock, skipIf

from django.contrib.auth.models import User
from django.db import DatabaseError, OperationalError, connection, transaction
from django.test import TestCase, TransactionTestCase

import fencepost
from fencepost.django import bypass, fenced
from fencepost.testing import MemoryStore
from sales import payments, tasks
from sales.admin import AccountAdmin
from sales.models import Account, Customer, Order

needs_fences = skipIf(connection.vendor == "sqlite", "SQLite has no fenced tables")


class InShop(TransactionTestCase):
    """Each test has three accounts, and its own locks in memory."""

    fixtures = ("accounts",)

    def setUp(self) -> None:
        context = contextlib.ExitStack()
        self.addCleanup(context.close)
        self.store = context.enter_context(MemoryStore())
        context.enter_context(warnings.catch_warnings())
        warnings.simplefilter("error", fencepost.LockWarning)

    def balances(self) -> list[int]:
        return list(self.client.get("/").json().values())

    def send(self, reference: str, amount: int) -> Any:
        return self.client.post("/transfers", {"reference": reference, "source": 1, "target": 2, "amount": amount})


class PaymentTests(InShop, TestCase):
    def test_a_transfer_is_made_once(self) -> None:
        self.assertEqual([self.send("a", 30).status_code, self.send("a", 30).status_code], [200, 200])
        self.assertEqual(self.send("b", 971).status_code, 409)
        self.assertEqual(self.balances(), [970, 1030, 1000])

    def test_a_reference_belongs_to_one_transfer_of_its_account(self) -> None:
        statuses = [self.send(*fields).status_code for fields in (("a", 30), ("a", 31), ("", 30))]
        self.assertEqual(statuses, [200, 422, 400])
        with self.assertRaises(payments.RefusedError):
            payments.transfer("a", 1, 3, 30)
        payments.transfer("a", 3, 2, 30)
        self.assertEqual(self.balances(), [970, 1060, 970])

    def test_an_order_is_paid_once(self) -> None:
        for account, total, status in ((3, 40, 202), (3, 40, 202), (3, 41, 422), (2, 40, 202)):
            with self.captureOnCommitCallbacks(execute=True):
                response = self.client.post("/orders", {"reference": "a", "account": account, "total": total})
            self.assertEqual(response.status_code, status)
        self.assertEqual(self.balances(), [1000, 960, 960])

    def test_an_outage_of_the_database_drops_no_order(self) -> None:
        with mock.patch.object(payments, "pay", side_effect=[OperationalError] * 12 + [None]):
            self.assertTrue(tasks.pay.delay(1).successful())

    def test_nothing_is_written_after_a_loss(self) -> None:
        with mock.patch("sales.models.Transfer.save", lambda *_, **__: self.store.end_lease("accounts/2")):
            self.assertEqual(self.send("a", 30).status_code, 503)
        self.assertEqual(self.balances(), [1000, 1000, 1000])

    @needs_fences
    def test_a_write_without_a_lock_fails_as_in_production(self) -> None:
        for earlier in (lambda: self.send("a", 30), bypass()(lambda: None), lambda: self.send("b", 5000)):
            earlier()
            with self.assertRaisesRegex(DatabaseError, "no fence"), transaction.atomic():
                Account.objects.filter(pk=1).update(balance=0)

    @needs_fences
    def test_an_account_refuses_the_lock_of_another(self) -> None:
        with self.assertRaisesRegex(fencepost.Invalid, "belongs to the lock accounts/2"):
            with payments.locks.lock("accounts/1") as lease, fenced(lease, Account.objects.filter(pk=2)):
                pass


class AdminTests(InShop):
    """Without the transaction of a `TestCase`, so Django flushes the fenced tables after each test."""

    def setUp(self) -> None:
        super().setUp()
        self.client.force_login(User.objects.create_superuser("admin"))

    def post(self, page: str, **fields: object) -> None:
        """Open the page, and send the fields along with its record of the values that it showed."""
        url = f"/admin/sales/{page}"
        shown = dict(re.findall(r'name="(shown-.+?)" value="(.+?)"', self.client.get(url).content.decode()))
        self.assertEqual(self.client.post(url, {**shown, **fields}).status_code, 302)

    def test_add_change_and_delete(self) -> None:
        self.post("order/add/", account=1, total=5)
        self.post(f"order/{Order.objects.get().pk}/change/", total=6)
        self.assertEqual(Order.objects.get().total, 6)
        self.post("account/1/delete/", post="yes")
        self.assertEqual((Account.objects.count(), Order.objects.count()), (2, 0))

    def test_the_list_edits_and_deletes(self) -> None:
        rows = {"form-TOTAL_FORMS": 1, "form-INITIAL_FORMS": 1, "form-0-id": 3, "form-0-customer": 1}
        self.post("account/", _save="Save", **rows)
        self.assertEqual(Account.objects.get(pk=3).customer_id, 1)
        self.post("account/", action="delete_selected", post="yes", _selected_action=[1, 2])
        self.assertEqual(self.balances(), [1000])

    def test_a_customer_is_deleted_with_the_accounts(self) -> None:
        self.post("customer/1/delete/", post="yes")
        with bypass():
            Customer.objects.get().delete()
        self.assertEqual(self.balances(), [])

    def test_the_admin_respects_the_lock(self) -> None:
        everything: Any = {"action": "delete_selected", "post": "yes", "select_across": 1, "_selected_action": 2}
        with self.store.locks.lock("accounts/1"), mock.patch.object(AccountAdmin, "lock_wait", 0):
            for page, fields in (("account/1/change/", {"customer": 2}), ("account/", everything)):
                self.post(page, **fields)
                self.assertContains(self.client.get("/admin/sales/account/"), "accounts/1 is held by", 1)
        self.assertEqual(Account.objects.filter(customer=1).count(), 2)
