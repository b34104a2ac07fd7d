"""The manual's view of an order for Django and some async views, on PostgreSQL with a pool of two connections."""

import asyncio
import math
import os
import re
import uuid
from types import SimpleNamespace
from typing import Any
from urllib.parse import quote, urlsplit

import django
from asgiref.sync import sync_to_async
from conftest import recipe, run
from django import forms
from django.conf import settings
from django.contrib.auth.decorators import login_required
from django.core.asgi import get_asgi_application
from django.db import connection, models, transaction
from django.http import HttpResponse, JsonResponse
from django.urls import path

import fencepost
from fencepost.django import transaction_once

URL = urlsplit(os.environ["DATABASE"])
PLACE = {"NAME": URL.path[1:], "USER": URL.username, "PASSWORD": URL.password, "HOST": URL.hostname, "PORT": URL.port}
POOL = {"min_size": 2, "timeout": 15}
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "OPTIONS": {"pool": POOL}, **PLACE}},
    MIDDLEWARE=os.environ["MIDDLEWARE"].split(),
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
)
django.setup()

app = get_asgi_application


class Payment(models.Model):  # type: ignore[misc]
    id = models.AutoField(primary_key=True)
    receipt = models.TextField()

    class Meta:
        app_label = "shop"
        db_table = "payments"


def sync_only(get_response: Any) -> Any:
    return lambda request: get_response(request)


class Order(models.Model):  # type: ignore[misc]
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    account = models.TextField()
    item = models.TextField()
    amount = models.IntegerField()

    class Meta:
        app_label = "shop"
        db_table = "placed_orders"


class OrderForm(forms.Form):  # type: ignore[misc]
    item = forms.ChoiceField(choices=[("tea", "Tea"), ("cake", "Cake")])


def charge(key: str) -> str:
    """Notes each call in the file `charges` of the working directory."""
    with open("charges", "a") as charges:
        print(key, file=charges)
    return key


def settle(order_id: uuid.UUID) -> str:
    assert not connection.in_atomic_block, "the order is not committed"
    charge(str(order_id))
    return "paid"


NAMES = {"HttpResponse": HttpResponse, "JsonResponse": JsonResponse, "login_required": login_required, "re": re}
NAMES |= {"Order": Order, "OrderForm": OrderForm, "fencepost": fencepost, "quote": quote, "transaction": transaction}
NAMES |= {"transaction_once": transaction_once, "math": math, "STATUSES": {"paid": 200}}
place_order = run(recipe("With Django", "guides/payments.md"), settle=settle, price_of=len, **NAMES)["place_order"]
locks = fencepost.open(lazy=True)


def logged_in(request: Any) -> Any:
    request.user = SimpleNamespace(pk=request.headers["User"], is_authenticated=True)
    return place_order(request)


async def shielded(request: Any) -> Any:
    """The work outlasts this view. With the body "queries", it uses the database while the request ends."""
    await Payment.objects.aexists()
    key, body = request.headers["Idempotency-Key"], request.body
    view: Any = asyncio.current_task()
    step = Payment.objects.aexists if body == b"queries" else lambda: asyncio.sleep(0.005)

    async def work() -> str:
        receipt = charge(key)
        while not (view.done() or view.cancelling()):
            await step()
        for _ in range(10):
            await step()
        await Payment.objects.acreate(receipt=receipt)
        return receipt

    try:
        return HttpResponse(await locks.aio.once(key, work, shield=True))
    except fencepost.Busy:
        return HttpResponse(status=409)


async def impatient(request: Any) -> Any:
    """Goes on after a timeout, and reports whether it still has its connection when the work has ended."""
    await Payment.objects.aexists()
    may_end = asyncio.Event()
    try:
        await asyncio.wait_for(locks.aio.once("slow", may_end.wait, shield=True), 0.5)
    except asyncio.TimeoutError:
        may_end.set()
        await locks.aio.once("slow", may_end.wait, wait=30)
        await asyncio.sleep(0.2)
        return JsonResponse(await sync_to_async(lambda: connection.connection is not None)(), safe=False, status=504)


async def leave_two(request: Any) -> Any:
    """Leaves two pieces of work behind. The second reports whether it keeps its connection when the first ends."""
    loop, begun = asyncio.get_running_loop(), asyncio.Semaphore(0)
    request_ends, first_may_end = asyncio.Event(), asyncio.Event()

    class Response(JsonResponse):  # type: ignore[misc]
        def close(self) -> None:
            super().close()
            loop.call_soon_threadsafe(request_ends.set)

    async def first() -> None:
        begun.release()
        await first_may_end.wait()

    async def second() -> Any:
        begun.release()
        await request_ends.wait()
        used = await sync_to_async(lambda: connection.cursor().db)()
        first_may_end.set()
        await locks.aio.once("first", first, wait=30)
        await asyncio.sleep(0.2)
        return used.connection is not None

    calls = [asyncio.create_task(locks.aio.once(work.__name__, work, shield=True)) for work in (first, second)]
    for _ in calls:
        await begun.acquire()
    for call in calls:
        call.cancel()
    await asyncio.wait(calls)
    return Response({})


async def result_of_second(request: Any) -> Any:
    return JsonResponse(await locks.aio.once("second", asyncio.Event().wait, wait=30), safe=False)


urlpatterns = [
    path("orders", logged_in),
    path("shielded", shielded),
    path("impatient", impatient),
    path("leave-two", leave_two),
    path("second", result_of_second),
]
