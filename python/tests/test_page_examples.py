"""The Python examples of the manual that run in a process of their own."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from conftest import PAGES, python, recipe


def programs(page: Path) -> dict[str, str]:
    """The Python code of each section that has some, by the section's heading."""
    sections = (section.partition("\n") for section in page.read_text().split("\n## "))
    found = {heading: "".join(re.findall("```python\n(.*?)```", text, re.DOTALL)) for heading, _, text in sections}
    assert any(found.values()), f"{page} has no Python example"
    return {heading: code for heading, code in found.items() if code}


PRIMITIVES = programs(PAGES / "reference/primitives.md")


@pytest.mark.parametrize("primitive", PRIMITIVES)
def test_the_example_of_a_primitive_runs_without_warnings(primitive: str) -> None:
    assert python(PRIMITIVES[primitive]).stderr == ""


def test_the_example_of_the_readme_gets_a_fence(tmp_path: Path) -> None:
    program = programs(PAGES.parent / "README.md")["In your language"].replace("/var/tmp", str(tmp_path))
    assert python(program).stdout == "holding orders/42 with fence 1\n"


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
