"""The Python examples of the manual that need no server."""

from __future__ import annotations

import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
from conftest import examples, python, recipe, run

import fencepost

PRIMITIVES = dict(examples("reference/primitives.md"))


@pytest.mark.parametrize("primitive", PRIMITIVES)
def test_the_example_of_a_primitive_runs_without_warnings(primitive: str) -> None:
    assert python(PRIMITIVES[primitive]).stderr == ""


@pytest.mark.parametrize("store", ["directory", "redis"])
def test_two_copies_of_the_readmes_program_take_turns(tmp_path: Path, store: str, redis_url: str) -> None:
    url = f"file:{tmp_path}/locks" if store == "directory" else redis_url
    (tmp_path / "shop.py").write_text(examples("../README.md")[0][1].replace("file:/var/tmp/shop-locks", url))
    command = "python shop.py & python shop.py; wait"
    assert command in (Path(__file__).parents[2] / "README.md").read_text()
    result = subprocess.run(["sh", "-c", command], cwd=tmp_path, capture_output=True, text=True, timeout=60, check=True)
    assert result.stdout + result.stderr == "start\nend\nstart\nend\n"


def test_the_first_example_gets_a_fence(tmp_path: Path) -> None:
    result = python(examples("languages/python.md")[0][1].replace("/var/tmp", str(tmp_path)))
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


def test_the_example_of_once_sends_one_mail_for_each_account_and_key() -> None:
    def invite(account: int, address: str) -> object:
        names = {"account": SimpleNamespace(id=account), "sent_key": "1", "address": address}
        return run(recipe("Do work once for each key"), locks=locks, send_invitation=send, **names)["message_id"]

    def send(address: str, idempotency_key: str) -> int:
        keys.append(idempotency_key)
        return len(keys)

    keys: list[str] = []
    locks = fencepost.open("memory:invitations")
    assert [invite(1, "ann"), invite(1, "ann"), invite(2, "ann")] == [1, 1, 2]
    assert keys == ["invitation/1/1", "invitation/2/1"]
    with pytest.raises(fencepost.Invalid):
        invite(1, "bob")
    locks.close()
