"""The Python examples of the manual that run in a process of their own."""

from __future__ import annotations

from pathlib import Path

import pytest
from conftest import examples, python, recipe

PRIMITIVES = dict(examples("reference/primitives.md"))


@pytest.mark.parametrize("primitive", PRIMITIVES)
def test_the_example_of_a_primitive_runs_without_warnings(primitive: str) -> None:
    assert python(PRIMITIVES[primitive]).stderr == ""


@pytest.mark.parametrize("page", ["../README.md", "languages/python.md"])
def test_the_first_example_gets_a_fence(tmp_path: Path, page: str) -> None:
    result = python(examples(page)[0][1].replace("/var/tmp", str(tmp_path)))
    assert result.stdout + result.stderr == "holding orders/42 with fence 1\n"


def test_a_loss_rolls_back_the_transaction_inside_a_lock() -> None:
    program = f"""
import django.conf, fencepost.testing
django.conf.settings.configure(DATABASES={{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}}})
django.setup()
from django.db import connection, transaction

def sell_one(item):
    connection.cursor().execute("INSERT INTO sales VALUES (%s)", [item])
    if is_lost:
        store.end_lease("stock/42")

connection.cursor().execute("CREATE TABLE sales (item int)")
with fencepost.testing.MemoryStore() as store:
    locks = fencepost.open("memory:shop")
    for is_lost in (False, True):
        try:
            exec({recipe("Lock around a transaction")!r})
        except fencepost.Lost:
            print("lost")
        print(*connection.cursor().execute("SELECT count(*) FROM sales").fetchone())
"""
    result = python(program)
    assert result.stdout.split() == ["1", "lost", "1"]
    assert "LockWarning" not in result.stderr
