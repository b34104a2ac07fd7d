"""`flush`, which a `TransactionTestCase` also calls after each test."""

from __future__ import annotations

from typing import Any

from django.core.management.commands import flush
from django.db import connections

from fencepost._sql.once_steps import DEFAULT_TABLE
from fencepost.django import bypass

# The first part of the names of the triggers and tables that belong to each fenced table.
_MYSQL_PREFIXES = (
    "SELECT event_object_table, LEFT(trigger_name, CHAR_LENGTH(trigger_name) - 9) FROM information_schema.triggers "
    "WHERE trigger_schema = DATABASE() AND trigger_name LIKE 'fencepost|_%|_inserted' ESCAPE '|'"
)


class Command(flush.Command):  # type: ignore[misc]
    """Django's command, also for fenced tables and the keys of `transaction_once`."""

    def handle(self, **options: Any) -> None:
        """Empty the tables with a bypass, and forget the fences of their rows: keys and fences may begin again."""
        connection = connections[options["database"]]
        execute = connection.ops.execute_sql_flush

        def with_bypass(statements: list[str]) -> None:
            with bypass(connection.alias):
                execute(statements)  # on PostgreSQL, TRUNCATE also removes the tombstones
            if connection.vendor == "mysql":
                _forget_fences(connection)
            elif DEFAULT_TABLE in connection.introspection.table_names():
                execute([f"DELETE FROM {DEFAULT_TABLE}"])  # its results are about rows that are gone

        # Only this step: the command may first ask the user, and afterwards it runs the handlers of `post_migrate`.
        connection.ops.execute_sql_flush = with_bypass
        try:
            super().handle(**options)
        finally:
            del connection.ops.execute_sql_flush


def _forget_fences(connection: Any) -> None:
    flushed = connection.introspection.django_table_names(only_existing=True, include_views=False)
    existing = connection.introspection.table_names()
    with connection.cursor() as cursor:
        cursor.execute(_MYSQL_PREFIXES)
        for table, prefix in cursor.fetchall():
            for records in (f"{prefix}_deleted", f"{prefix}_former"):
                if table in flushed and records in existing:
                    cursor.execute(f"DELETE FROM {connection.ops.quote_name(records)}")
