"""All code that changes a balance. It reads, computes and writes, so two holders at a time would lose money."""

from django.conf import settings

import fencepost
from fencepost.django import fenced
from sales.models import Account, Order, Transfer

locks = fencepost.open(settings.LOCKS_URL, fenced=True, lazy=True)


class RefusedError(Exception):
    """The shop does not make this transfer."""


class ReferenceReusedError(RefusedError):
    """The account has used this reference for another transfer."""


def transfer(reference: str, source: int, target: int, amount: int) -> None:
    """Move money between two accounts, once for each reference of the paying account."""
    if source == target:
        raise RefusedError("the two accounts are the same")
    rows = {f"accounts/{key}": Account.objects.filter(pk=key) for key in (source, target)}
    with fenced(locks.several(rows, ttl=settings.LOCK_TTL, wait=10), rows):
        if earlier := Transfer.objects.filter(source=source, reference=reference).first():
            if (earlier.target_id, earlier.amount) != (target, amount):
                raise ReferenceReusedError("another transfer has this reference")
            return
        payer = Account.objects.get(pk=source)
        payee = Account.objects.get(pk=target)
        if payer.balance < amount:
            raise RefusedError("the balance is too low")
        payer.balance -= amount
        payee.balance += amount
        payer.save(update_fields=["balance"])
        payee.save(update_fields=["balance"])
        Transfer.objects.create(reference=reference, source=payer, target=payee, amount=amount)


def pay(order_id: int) -> None:
    """Pay a new order from its account, or refuse it."""
    orders = Order.objects.filter(pk=order_id)
    account_id = orders.get().account_id  # it never changes, so it needs no lock
    accounts = Account.objects.filter(pk=account_id)
    with fenced(locks.lock(f"accounts/{account_id}", ttl=settings.LOCK_TTL, wait=10), accounts, orders):
        order = orders.get()
        account = accounts.get()
        if order.state != "new":
            return
        order.state = "paid" if order.total <= account.balance else "refused"
        if order.state == "paid":
            account.balance -= order.total
            account.save(update_fields=["balance"])
        order.save(update_fields=["state"])
