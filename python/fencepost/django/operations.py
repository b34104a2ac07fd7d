"""Migration operations for fenced tables. SQLite has no such tables, so they change nothing there."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator
from typing import Any, Literal

from django.db.migrations.operations.base import Operation

from fencepost.django._rows import key_of, table_of
from fencepost.django.transactions import bypass
from fencepost.sql import install_statements, removal_statements

_WRITE = re.compile(r"(\s|--.*\n|/\*.*?\*/)*(INSERT|UPDATE|DELETE|REPLACE|MERGE|WITH)\b", re.IGNORECASE)
# The option of a model's state that holds its fence's column and lock. Django ignores options that begin with `_`.
_FENCE = "_fencepost_fence"


class _TableOperation(Operation):  # type: ignore[misc]
    def __init__(self, model_name: str, column: str = "fence", *, lock: str | Literal[False] | None = None) -> None:
        self.model_name = model_name
        self.column = column
        self.lock = lock

    def _options(self, app_label: str, state: Any) -> dict[str, Any]:
        model = state.models.get((app_label, self.model_name.lower()))
        return model.options if model else {}

    def _install(self, dialect: str, model: Any) -> list[str]:
        key = [field.column for field in key_of(model)]
        return install_statements(dialect, table_of(model), column=self.column, key=key, lock=self.lock)

    def _removal(self, dialect: str, model: Any) -> list[str]:
        return removal_statements(dialect, table_of(model), column=self.column)

    def _apply(self, statements: Callable[[str, Any], list[str]], app_label: str, editor: Any, state: Any) -> None:
        model = state.apps.get_model(app_label, self.model_name)
        if editor.connection.vendor != "sqlite" and self.allow_migrate_model(editor.connection.alias, model):
            for sql in statements(editor.connection.vendor, model):
                editor.execute(sql, params=None)


class FenceTable(_TableOperation):
    """Makes a model's table reject each write without a current fence. It also upgrades a fenced table.

    `lock` names each row's lock by its columns, as in "accounts/{id}". The table then refuses all other locks, until
    another `FenceTable` has `lock=False`.
    """

    def describe(self) -> str:
        """Return the line that `migrate --plan` prints."""
        return f"Fence the table of {self.model_name}"

    def state_forwards(self, app_label: str, state: Any) -> None:
        """Note the fence, so that the reverse of a later `FenceTable` can restore it. The model needs no field."""
        options = self._options(app_label, state)
        _, earlier_lock = options.get(_FENCE, (None, False))
        options[_FENCE] = (self.column, earlier_lock if self.lock is None else self.lock)

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        """Add the column and the check."""
        self._apply(self._install, app_label, schema_editor, to_state)

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        """Restore the check of the previous `FenceTable`. If there is none, remove the check, but keep the column."""
        if earlier := self._options(app_label, to_state).get(_FENCE):
            column, lock = earlier
            restore = FenceTable(self.model_name, column, lock=None if self.lock is None else lock)
            restore.database_forwards(app_label, schema_editor, from_state, to_state)
        else:
            self._apply(self._removal, app_label, schema_editor, from_state)


class UnfenceTable(_TableOperation):
    """The reverse of `FenceTable`, with the same arguments. Use it before you change the key or delete the model."""

    def describe(self) -> str:
        """Return the line that `migrate --plan` prints."""
        return f"Remove the fence from the table of {self.model_name}"

    def state_forwards(self, app_label: str, state: Any) -> None:
        """Note that the model has no fence any more."""
        self._options(app_label, state).pop(_FENCE, None)

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        """Remove the check and the tombstones. The column stays."""
        self._apply(self._removal, app_label, schema_editor, from_state)

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        """Add the check again."""
        self._apply(self._install, app_label, schema_editor, to_state)


class BypassFences(Operation):  # type: ignore[misc]
    """Lets another step write to fenced tables: `RunPython`, `RunSQL`, or an `AlterField` that fills in a default."""

    def __init__(self, operation: Any) -> None:
        self.operation = operation
        self.atomic = operation.atomic
        self.reversible = operation.reversible
        self.reduces_to_sql = operation.reduces_to_sql
        self.elidable = operation.elidable

    def describe(self) -> str:
        """Return the line that `migrate --plan` prints."""
        return f"{self.operation.describe()}, without fences"

    def state_forwards(self, app_label: str, state: Any) -> None:
        """Change the models as the other step does."""
        self.operation.state_forwards(app_label, state)

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        """Apply the other step."""
        with _bypassing(schema_editor.connection):
            self.operation.database_forwards(app_label, schema_editor, from_state, to_state)

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        """Reverse the other step."""
        with _bypassing(schema_editor.connection):
            self.operation.database_backwards(app_label, schema_editor, from_state, to_state)


@contextlib.contextmanager
def _bypassing(connection: Any) -> Iterator[None]:
    def each_write(execute: Callable[..., Any], sql: Any, *more: Any) -> Any:
        with bypass(connection.alias) if _WRITE.match(str(sql)) else contextlib.nullcontext():
            return execute(sql, *more)

    # Without a transaction, each write needs its own: on MySQL, an `ALTER TABLE` before it would end the bypass.
    with bypass(connection.alias) if connection.in_atomic_block else connection.execute_wrapper(each_write):
        yield
