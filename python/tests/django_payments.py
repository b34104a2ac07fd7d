"""Serves a Django view of payments. Ten clients hang up during their charge and retry. It prints what that has cost.

python django_payments.py RECIPE DATABASE [MIDDLEWARE]
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from typing import Any

import django
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.db import connection, models
from django.http import JsonResponse
from django.urls import path
from web import request, serving

import fencepost

RECIPE, DATABASE, *MIDDLEWARE = sys.argv[1:]
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": DATABASE}},
    MIDDLEWARE=MIDDLEWARE,
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["shop"],
)
django.setup()


class Payment(models.Model):  # type: ignore[misc]
    key = models.TextField()
    receipt = models.TextField()

    class Meta:
        app_label = "shop"


def sync_only(get_response: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return lambda request: get_response(request)


class Shop:
    """Its provider replies to a first charge only after Django has cancelled the view."""

    def __init__(self) -> None:
        self.charges: list[str] = []
        self.charging: asyncio.Queue[str] = asyncio.Queue()
        self.views: list[Any] = []
        locks = fencepost.open("memory:payments")
        names = {"locks": locks, "charge": self.charge, "Payment": Payment, "JsonResponse": JsonResponse}
        exec(RECIPE, names)
        self.pay = names["pay"]

    async def view(self, request: Any) -> Any:
        self.views.append(asyncio.current_task())
        return await self.pay(request)

    async def charge(self, body: bytes, idempotency_key: str) -> str:
        view = self.views[-1]
        self.charges.append(idempotency_key)
        if self.charges.count(idempotency_key) == 1:
            self.charging.put_nowait(idempotency_key)
            while not (view.done() or view.cancelling()):  # noqa: ASYNC110
                await asyncio.sleep(0.005)
            await asyncio.wait([view], timeout=0.05)  # if the view can end before its work, it does
        return idempotency_key


urlpatterns: list[Any] = []


async def main() -> None:
    shop = Shop()
    urlpatterns.append(path("payments", shop.view))
    async with serving(get_asgi_application()) as port:
        for key in range(10):
            async with request(port, "POST /payments", key):
                await shop.charging.get()
            async with request(port, "POST /payments", key) as retry:
                assert f'"payment/{key}"'.encode() in await retry.read()
    print(len(shop.charges), "charges,", await Payment.objects.acount(), "rows")


with connection.schema_editor() as editor:
    editor.create_model(Payment)
asyncio.run(asyncio.wait_for(main(), 100))
