"""Warns if an object still differs from its row after a locking query.

The query cannot renew a value that the program may have changed, nor an object with a version counter. This module
compares such values with the database, so it needs no knowledge of why a value was kept. It only warns, so it must
never lock a row that the query has left free.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any

import sqlalchemy as sa
from sqlalchemy.orm import MANYTOONE, InstanceState, Mapper, ORMExecuteState

from fencepost._runtime.user_warnings import warn
from fencepost._sql.strict_tables import batches
from fencepost.sqlalchemy._arrivals import BEFORE_ROWS
from fencepost.sqlalchemy._contents import SQL_EXPRESSIONS, fingerprint, is_same_data
from fencepost.sqlalchemy._objects import Attributes, key_of
from fencepost.sqlalchemy._rows import matching

_MAX_SINGLE_READS = 20  # each is a round trip, during which the query's rows stay locked

Fingerprints = Mapping[InstanceState[Any], Mapping[str, Any]]
"""For each object, the fingerprints that its values had when the lock loaded them."""


def stale_values(
    execution: ORMExecuteState, context: Any, kept: Attributes, originals: Fingerprints
) -> Iterator[tuple[InstanceState[Any], str]]:
    """Read these columns again, and yield those that would overwrite or hide a change.

    `execution` is the locking query, and `context` is the execution context in which it has run.
    """
    for state, name, present in _present_values(execution, context, kept):
        value = state.dict[name]
        if isinstance(value, SQL_EXPRESSIONS) or is_same_data(value, present):
            continue  # the database computes an expression from the present row

        # The program's own change does no harm as long as the row has the value from which it started.
        is_unchanged = any(is_same_data(before, present) for before in state.attrs[name].history.deleted)
        if not (is_unchanged or originals.get(state, {}).get(name) == fingerprint(present)):
            yield state, name


def warn_of_kept_value(state: InstanceState[Any], name: str) -> None:
    """Tell the user that a locking query has not renewed this attribute."""
    warn(
        f"{state.mapper.attrs[name]} differs from its locked row, and keeps its value because you may have changed or "
        "used it, so an update could be lost; open the session inside the lock, and lock the row with its first query; "
        "after a change in place, call `flag_modified` and flush before you query again"
    )


def _present_values(
    execution: ORMExecuteState, context: Any, wanted: Attributes
) -> Iterator[tuple[InstanceState[Any], str, Any]]:
    """Read these columns from the database, without touching their objects.

    The query bypasses the session, whose `do_orm_execute` listeners could refuse, filter or cache it.
    """
    groups: dict[tuple[Mapper[Any], tuple[str, ...]], dict[Any, InstanceState[Any]]] = defaultdict(dict)
    for instance, names in wanted:
        state = sa.inspect(instance)
        if stored := sorted(name for name in names & state.dict.keys() if _is_stored(state.mapper, name)):
            groups[state.mapper, tuple(stored)][state.identity] = state

    needs_lock = context.dialect.name != "postgresql"  # MySQL would otherwise read its snapshot
    for (mapper, columns), states in groups.items():
        if needs_lock and not _has_locked(context.statement, mapper):
            continue
        key = key_of(mapper)
        query = sa.select(*key, *(getattr(mapper.class_, name) for name in columns))
        locking = query.with_for_update(read=True)
        connection = _connection(execution, context, mapper, locking)
        options = {**context.execution_options, BEFORE_ROWS: None} if connection is context.root_connection else {}

        # For a list of keys, MySQL may scan the table, and lock every row.
        for batch in ([each] for each in islice(states, _MAX_SINGLE_READS)) if needs_lock else batches(list(states)):
            read = (locking if needs_lock else query).where(matching(key, batch))
            for row in connection.execute(read, execution_options=options).all():
                if found := states.get(tuple(row[: len(key)])):
                    yield from ((found, name, value) for name, value in zip(columns, row[len(key) :]))


def _has_locked(sql: str, mapper: Mapper[Any]) -> bool:
    """Return whether MySQL has certainly locked the rows of each object of this class that the statement returned."""
    # A loader can take a returned row's parent from the session, and that looks like a returned object too.
    links = (link for child in mapper.registry.mappers for link in child.relationships if link.direction is MANYTOONE)
    children = (table for link in links if mapper.common_parent(link.mapper) for table in link.parent.tables)
    if any(re.search(rf"\b{re.escape(table.name)}\b", sql) for table in children):
        return False
    reads = (re.search(rf"\b(FROM|JOIN) [\w.`]*\b{re.escape(table.name)}\b", sql) for table in mapper.tables)
    has_subquery = len(re.findall(r"\bSELECT\b", sql, re.IGNORECASE)) > 1
    return not has_subquery and bool(re.search(r"\bFOR UPDATE\b(?!\s+OF\b)", sql)) and all(reads)


def _connection(execution: ORMExecuteState, context: Any, mapper: Mapper[Any], locking: Any) -> Any:
    """Return the locking query's connection. A class that the query does not select may be in another database."""
    if any(mapper.common_parent(each) for each in execution.all_mappers):
        return context.root_connection
    return execution.session.connection({**execution.bind_arguments, "mapper": mapper, "clause": locking})


def _is_stored(mapper: Mapper[Any], name: str) -> bool:
    """Return False for the expression of a `column_property`, which can change without a write."""
    return isinstance(mapper.column_attrs[name].expression, sa.Column)
