"""System checks. They read the migrations and no database, so they find a fault before `migrate` applies it."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from django.core import checks
from django.db import connections, migrations, router
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.state import ProjectState
from django.db.migrations.utils import resolve_relation

from fencepost.django.operations import BypassFences, FenceTable, UnfenceTable

# The label of an application, and the name of a model in lower case.
_Model = tuple[str, str]


class _Fence(NamedTuple):
    """The key and the lock that a table had when a migration made its triggers."""

    key: list[object]
    lock_columns: set[str]
    migration: str


def check_migrations(databases: Sequence[str] | None = None, **_: object) -> list[Any]:
    """Find fenced tables whose triggers no longer fit. Django runs it for `migrate`, tests and `check --database`."""
    if not databases:
        return []
    state, fences = _replay()
    # PostgreSQL drops the triggers with their table.
    can_delete = all(connections[alias].vendor != "mysql" for alias in databases)
    errors = []
    for model, fence in fences.items():
        if model not in state.models:
            change = None if can_delete else "deleted it"
        elif _key(state, model) != fence.key:
            change = "changed its primary key"
        else:
            change = None if fence.lock_columns <= _columns(state, model) else "removed a column of its lock's name"
        if change:
            errors.append(
                checks.Error(
                    f"{fence.migration} has fenced this model, and a later migration has {change}.",
                    hint="Put UnfenceTable before that change, and FenceTable after it if the model stays. "
                    "If the change is already applied, add a migration with both.",
                    obj=".".join(model),
                    id="fencepost.E001",
                )
            )
    return errors


def check_sqlite(**_: object) -> list[Any]:
    """For `check --deploy`: find fenced models in SQLite."""
    aliases = [alias for alias in connections if connections[alias].vendor == "sqlite"]
    return [
        checks.Warning(
            f"The database {alias!r} is SQLite, where this fenced model accepts writes without a lock.",
            hint="Use PostgreSQL, MySQL or MariaDB in production.",
            obj=f"{app}.{name}",
            id="fencepost.W001",
        )
        for app, name in (_replay()[1] if aliases else ())
        for alias in aliases
        if router.allow_migrate(alias, app, model_name=name)
    ]


def _replay() -> tuple[Any, dict[_Model, _Fence]]:
    """Return the models after all migrations, and the fences that these leave."""
    loader = MigrationLoader(None, ignore_no_migrations=True)
    state = ProjectState(real_apps=loader.unmigrated_apps)
    fences: dict[_Model, _Fence] = {}
    for app, name in dict.fromkeys(
        step for leaf in loader.graph.leaf_nodes() for step in loader.graph.forwards_plan(leaf)
    ):
        for outer in loader.graph.nodes[app, name].operations:
            for operation in _in_database([outer]):
                if isinstance(operation, FenceTable):
                    model = (app, operation.model_name.lower())
                    # The tombstones keep their first key, also if the triggers are made again.
                    first = fences.get(model) or _Fence(_key(state, model), set(), f"{app}.{name}")
                    named = set(re.findall(r"\{(.*?)\}", operation.lock or ""))
                    fences[model] = first if operation.lock is None else first._replace(lock_columns=named)
                elif isinstance(operation, UnfenceTable):
                    fences.pop((app, operation.model_name.lower()), None)
                elif isinstance(operation, migrations.RenameModel) and (app, operation.old_name_lower) in fences:
                    fences[app, operation.new_name_lower] = fences.pop((app, operation.old_name_lower))
            outer.state_forwards(app, state)
    return state, fences


def _in_database(operations: Iterable[Any]) -> Iterator[Any]:
    for operation in operations:
        if isinstance(operation, BypassFences):
            yield from _in_database([operation.operation])
        elif isinstance(operation, migrations.SeparateDatabaseAndState):
            yield from _in_database(operation.database_operations)
        else:
            yield operation


def _key(state: Any, model: _Model) -> list[object]:
    """Return the names and types of the columns of the primary key."""
    fields = state.models[model].fields if model in state.models else {}
    key = [name for name, field in fields.items() if field.primary_key]
    names = [part for name in key for part in getattr(fields[name], "field_names", [name])]  # a composite key
    described: list[object] = []
    for name in names:
        field = fields.get(name) or fields[name.removesuffix("_id")]
        kind = (field.get_internal_type(), field.max_length, getattr(field, "db_collation", None))
        target = field.is_relation and resolve_relation(field.remote_field.model, *model)
        described.append((_column(name, field), _key(state, target) if target and target != model else kind))
    return described


def _columns(state: Any, model: _Model) -> set[str]:
    return {_column(name, field) for name, field in state.models[model].fields.items()}


def _column(name: str, field: Any) -> str:
    return str(field.db_column or (f"{name.removesuffix('_id')}_id" if field.is_relation else name))
