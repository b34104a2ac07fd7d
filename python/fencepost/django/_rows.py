"""The rows that a QuerySet names."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from django.db.models.expressions import Col

from fencepost._sql.postgres_steps import Found, as_texts, entries_of
from fencepost._sql.row_keys import Keys, by_keys, touch_all
from fencepost._sql.strict_tables import Database, Mode


class Connected(Database):
    """A connection of Django."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection.vendor, connection)
        self.connection = connection

    @property
    def driver(self) -> object:
        """The driver's own connection."""
        return self.connection.connection

    def execute(self, sql: str, values: Sequence[object] | None = None) -> Sequence[Sequence[Any]]:
        """Run a statement, and return its rows."""
        with self.connection.cursor() as cursor:
            cursor.execute(sql, values)
            return list(cursor.fetchall()) if cursor.description else ()

    def entries(self, rows: Any) -> Iterable[dict[str, Any]]:
        """See `Database`."""
        tables = []
        for name, key, keys in self._find(rows):
            *schema, table = name.split(".", 1)
            texts = iter(as_texts(self, (value for values in keys for value in values)))
            tables.append(Found(schema[0] if schema else None, table, key, [[next(texts) for _ in key] for _ in keys]))
        return entries_of(tables)

    def touch(self, rows: Any, column: str, mode: Mode, fences: Mapping[str, int]) -> tuple[list[Keys], bool]:
        """See `Database`."""
        found = [each for table, key, keys in self._find(rows) for each in by_keys(self, table, key, keys, column)]
        return touch_all(self, found, mode, fences)

    def has_connection(self) -> bool:
        """See `Database`."""
        return not self.connection.closed_in_transaction

    def in_transaction(self) -> bool:
        """Return whether a transaction is open."""
        return bool(self.connection.in_atomic_block or not self.connection.autocommit)

    def _find(self, rows: Any) -> Iterator[tuple[str, list[str], list[list[object]]]]:
        """Yield the tables of the model, its parents and its subclasses, each with its key and that of its rows."""
        rows = rows.using(self.connection.alias)
        for model in _with_parents(rows.model):
            fields = key_of(model)
            keys = [
                [field.get_db_prep_value(value, self.connection) for field, value in zip(fields, key)]
                for key in dict.fromkeys(rows.values_list(*(field.attname for field in fields)))
            ]
            yield table_of(model), [field.column for field in fields], keys
        for link in rows.model._meta.concrete_model._meta.get_fields(include_parents=False, include_hidden=True):
            if getattr(link, "parent_link", False) and (parents := list(rows.values_list("pk", flat=True))):
                yield from self._find(link.related_model._base_manager.filter(**{f"{link.field.name}__in": parents}))


def loads_related_rows(rows: Any) -> bool:
    """Return whether the query also reads the rows of other models."""
    selected = (*rows.query.select, *rows.query.annotation_select.values())
    read = {part.target.model for expression in selected for part in expression.flatten() if isinstance(part, Col)}
    return bool(rows.query.select_related or rows._prefetch_related_lookups or read - {*_with_parents(rows.model)})


def key_of(model: Any) -> list[Any]:
    """Return the fields of the primary key."""
    return list(getattr(model._meta, "pk_fields", [model._meta.pk]))  # composite keys came with Django 5.2


def table_of(model: Any) -> str:
    """Return the name of the table, as `TABLE` or `SCHEMA.TABLE`."""
    return str(model._meta.db_table).replace('"', "")  # a schema is written as '"shop"."orders"'


def _with_parents(model: Any) -> list[Any]:
    concrete = model._meta.concrete_model
    return [concrete, *concrete._meta.get_parent_list()]
