"""Pauses and kills the workers of examples/shop at random, and then audits its books. `test_example_shop.py` runs it.

The workers are forks, so a killed one is replaced at once. They report to a file, a line at a time.
"""

from __future__ import annotations

import collections
import contextlib
import logging
import os
import random
import signal
import time
import traceback
import uuid
import warnings
from pathlib import Path
from typing import Any, NoReturn

import django

import fencepost
from fencepost._sql.error_codes import has_code

django.setup()

from django.conf import settings  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db import OperationalError, connection  # noqa: E402
from django.test import Client  # noqa: E402

from sales import tasks  # noqa: E402
from sales.models import Account, Order, Transfer  # noqa: E402

WORKERS = 4
# In seconds. The lease has 1.
PAUSE = 1.6
GIVE_UP_AFTER = 240
# The storm ends when it has seen so many of each.
ENOUGH = {"confirmed": 25, "ordered": 8, "Stale": 2, "killed": 3}
DEADLOCKS = ("40P01", 1213)
REPORT = Path(settings.DATA, "report")


def report(event: str, detail: str = "-") -> None:
    with REPORT.open("a") as file:
        file.write(f"{event} {detail}\n")


def reported() -> dict[str, list[str]]:
    events = collections.defaultdict(list)
    for line in REPORT.read_text().split("\n")[:-1]:
        event, detail = line.split()
        events[event].append(detail)
    return events


def work() -> NoReturn:
    has_written = False

    def with_faults(execute: Any, sql: str, *more: Any) -> Any:
        nonlocal has_written
        # A pause does the most harm between a read and the first write, where few signals from outside arrive.
        is_write = 'SET "balance"' in sql.replace("`", '"')
        if random.random() < (0.08 if is_write and not has_written else 0.0005):
            os.kill(os.getpid(), signal.SIGSTOP)
        if random.random() < (0.05 if is_write and has_written else 0.0005):
            os.kill(os.getpid(), signal.SIGKILL)
        has_written |= is_write
        return execute(sql, *more)

    try:
        client = Client(headers={"host": "localhost"})
        with connection.execute_wrapper(with_faults):
            while True:
                has_written = False
                send(client)
    except BaseException:
        traceback.print_exc()
    os._exit(1)


def send(client: Any) -> None:
    source, target = random.sample([1, 2, 3], 2)
    reference = uuid.uuid4().hex
    try:
        if random.random() < 0.3:
            order = {"reference": reference, "account": source, "total": random.randint(1, 5)}
            assert client.post("/orders", order).status_code == 202
            return report("ordered")
        fields = {"reference": reference, "source": source, "target": target, "amount": random.randint(1, 50)}
        response = client.post("/transfers", fields)
        assert response.status_code in (200, 409, 503)
        report({200: "confirmed", 409: "refused", 503: response.json().get("cause")}[response.status_code], reference)
    except OperationalError as error:
        if not has_code(error, *DEADLOCKS):
            raise
        report("deadlock", reference)


def storm() -> None:
    wake_at: dict[int, float | None] = {}
    deadline = time.monotonic() + GIVE_UP_AFTER
    try:
        while any(len(reported()[event]) < count for event, count in ENOUGH.items()):
            assert time.monotonic() < deadline, f"the storm has only seen {summary()}"
            while len(wake_at) < WORKERS:
                wake_at[os.fork() or work()] = None
            time.sleep(0.02)
            if random.random() < 0.008:
                os.kill(random.choice(list(wake_at)), random.choice([signal.SIGSTOP, signal.SIGKILL]))
            for worker, due in list(wake_at.items()):
                changed, status = os.waitpid(worker, os.WNOHANG | os.WUNTRACED)
                if changed and os.WIFSTOPPED(status):
                    wake_at[worker] = time.monotonic() + PAUSE
                    report("paused")
                elif changed:
                    del wake_at[worker]
                    assert os.waitstatus_to_exitcode(status) == -signal.SIGKILL, "a worker has failed"
                    report("killed")
                elif due and due < time.monotonic():
                    wake_at[worker] = None
                    os.kill(worker, signal.SIGCONT)
    finally:
        for worker in wake_at:
            os.kill(worker, signal.SIGKILL)
            os.waitpid(worker, 0)


def audit() -> None:
    # As a broker does for the tasks of killed workers.
    while unpaid := Order.objects.filter(state="new").first():
        with contextlib.suppress(*tasks.TRY_AGAIN):
            tasks.pay(unpaid.pk)
    with connection.cursor() as cursor, django.db.transaction.atomic():
        cursor.execute("SELECT id FROM sales_account FOR UPDATE")  # waits for a commit that is still under way
        for account in Account.objects.all():
            received = sum(account.received.values_list("amount", flat=True))
            sent = sum(account.sent.values_list("amount", flat=True))
            paid = sum(account.orders.filter(state="paid").values_list("total", flat=True))
            assert account.balance == 1000 + received - sent - paid, f"{account} has a wrong balance"
    made = set(Transfer.objects.values_list("reference", flat=True))
    events = reported()
    assert made >= set(events["confirmed"])
    assert made.isdisjoint(events["Stale"] + events["refused"] + events["Busy"] + events["deadlock"])


def summary() -> dict[str, int]:
    return {event: len(details) for event, details in reported().items()}


if __name__ == "__main__":
    warnings.simplefilter("error", fencepost.LockWarning)
    logging.disable(logging.ERROR)
    REPORT.touch()
    call_command("migrate", verbosity=0, skip_checks=False)
    call_command("loaddata", "accounts", verbosity=0)
    connection.close()
    storm()
    audit()
    print(summary())
