"""Migrations of fenced tables, the system checks that read them, and `flush`."""

from __future__ import annotations

import sys
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from conftest import recipe, run
from django.core.checks import run_checks
from django.core.management import call_command
from django.db import DatabaseError, migrations, models
from django.test import override_settings
from shops import Shop, django_state

from fencepost import Invalid
from fencepost.django import BypassFences, FenceTable, UnfenceTable, fenced
from fencepost.django.management.commands.flush import Command as Flush
from fencepost.testing import MemoryStore

pytest_plugins = ["shops"]


def migrate(connection: Any, state: Any, *operations: Any, direction: str = "apply") -> Any:
    migration = migrations.Migration("next", "shop")
    migration.operations = operations
    with connection.schema_editor() as editor:
        return getattr(migration, direction)(state, editor)


def test_a_migration_fills_a_fenced_table(shop: Shop) -> None:
    def double(apps: Any, _editor: object) -> None:
        apps.get_model("shop.Order").objects.update(total=models.F("weight") * 2)

    required = migrations.AlterField("Order", "weight", models.IntegerField(default=3))
    with shop.django() as connection:
        state = migrate(
            connection, django_state(), migrations.AddField("Order", "weight", models.IntegerField(null=True))
        )
        state = migrate(connection, state, BypassFences(required), BypassFences(migrations.RunPython(double)))
        assert shop.total() == 6
        with pytest.raises(DatabaseError, match="no fence"):
            migrate(connection, state, BypassFences(migrations.RunPython(double)), migrations.RunPython(double))


def test_the_key_of_a_fenced_table_is_changed(shop: Shop, fencepost_store: MemoryStore) -> None:
    steps = run(recipe("Change a fenced table"), migrations=migrations, models=models)["operations"]
    with shop.django() as connection, fencepost_store.locks.lock(f"orders/{2**40}") as lease:
        orders = migrate(connection, django_state(), *steps).apps.get_model("shop.Order").objects
        with fenced(lease, orders.filter(pk=2**40), missing_ok=True):
            orders.create(pk=2**40, total=0)
        with pytest.raises(Invalid, match="orders/7"), fenced(lease, orders.filter(pk=7), missing_ok=True):
            orders.create(pk=7, total=0)
        with pytest.raises(DatabaseError, match="no fence"):
            orders.update(total=1)


def test_reversing_a_later_fence_keeps_the_earlier_one(shop: Shop, fencepost_store: MemoryStore) -> None:
    """A rollback reverses the migration that has only refreshed the triggers, or changed the lock."""
    with shop.django() as connection, fencepost_store.locks.lock("carts/42") as lease:
        state = migrate(connection, django_state(), FenceTable("Order", lock="orders/{id}"))
        row = state.apps.get_model("shop.Order").objects.filter(pk=42)
        for again in (FenceTable("Order", lock="orders/{id}"), FenceTable("Order", lock=False)):
            migrate(connection, state.clone(), again)
            migrate(connection, state, again, direction="unapply")

            with pytest.raises(DatabaseError, match="no fence"):
                row.update(total=1)
            with pytest.raises(Invalid, match="orders/42"), fenced(lease, row):
                row.update(total=1)

        migrate(connection, state, UnfenceTable("Order"))
        migrate(connection, state, FenceTable("Order"), direction="unapply")
        assert row.update(total=1) == 1


def test_flush_forgets_the_fences_of_deleted_rows(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    fence = f"{'CALL' if shop.is_mysql else 'SELECT'} fencepost_set_fence"
    for reset_sequences in (False, True):
        shop.execute(f"{fence}(9)", "INSERT INTO orders (id, total) VALUES (1, 0)", "DELETE FROM orders WHERE id = 1")
        with shop.django() as connection:
            monkeypatch.setattr(connection.introspection, "django_table_names", lambda **_: ["orders"])
            call_command(Flush(), interactive=False, inhibit_post_migrate=True, reset_sequences=reset_sequences)
        assert shop.total() is None
        shop.execute(
            f"{fence}(1)", "INSERT INTO orders (id, total) VALUES (1, 0), (42, 0)", "DELETE FROM orders WHERE id = 1"
        )


@pytest.fixture
def install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., None]]:
    """Installs an application whose migration creates and fences `Order`, and then has these steps."""
    app = f"app_{uuid.uuid4().hex}"
    (tmp_path / app / "migrations").mkdir(parents=True)
    (tmp_path / app / "__init__.py").write_text("steps = []")
    (tmp_path / app / "migrations/__init__.py").touch()
    (tmp_path / app / "migrations/0001_all.py").write_text(
        f"from django.db import migrations\nfrom {app} import steps\n"
        "class Migration(migrations.Migration): operations = steps"
    )
    monkeypatch.syspath_prepend(tmp_path)

    def with_steps(*steps: Any) -> None:
        fields = [("id", models.AutoField(primary_key=True)), ("shop", models.IntegerField())]
        sys.modules[app].steps[:] = [
            migrations.CreateModel("Order", fields),
            FenceTable("Order", lock="s/{shop}"),
            *steps,
        ]

    with Shop("sqlite://").django(), override_settings(INSTALLED_APPS=["fencepost.django", app]):
        yield with_steps


def test_a_check_finds_a_migration_that_changes_a_fenced_key(install: Callable[..., None]) -> None:
    wider = migrations.AlterField("Order", "id", models.BigAutoField(primary_key=True))
    cases: list[Any] = [
        (["primary key"], wider),
        (["primary key"], BypassFences(wider), FenceTable("Order")),
        (["primary key"], migrations.RenameModel("Order", "Cart"), migrations.RenameField("Cart", "id", "number")),
        (["lock's name"], migrations.RenameField("Order", "shop", "store")),
        (["lock's name"], FenceTable("Order"), migrations.RenameField("Order", "shop", "store")),
        ([], FenceTable("Order", lock=False), migrations.RenameField("Order", "shop", "store")),
        ([], migrations.AlterField("Order", "id", models.AutoField(primary_key=True, verbose_name="number"))),
        ([], UnfenceTable("Order"), wider, FenceTable("Order")),
        ([], wider, UnfenceTable("Order"), FenceTable("Order")),
    ]
    for expected, *steps in cases:
        install(*steps)
        errors = run_checks(tags=["database"], databases=["default"])
        assert [part for error in errors for part in ("primary key", "lock's name") if part in error.msg] == expected


def test_a_check_warns_of_sqlite_in_production(install: Callable[..., None]) -> None:
    def warns() -> bool:
        return "fencepost.W001" in [each.id for each in run_checks(tags=["security"], include_deployment_checks=True)]

    install()
    assert warns()
    install(UnfenceTable("Order"))
    assert not warns()
