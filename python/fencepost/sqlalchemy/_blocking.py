"""Warns if a locking query under a lock keeps a stale value in a blocking session.

Such a session loads its own values, so SQLAlchemy's rule holds: a query overwrites none of them. This module only
compares. It depends on how SQLAlchemy reads rows, but no result does.
"""

from __future__ import annotations

import contextlib
from typing import Any
from weakref import WeakKeyDictionary, ref

import sqlalchemy as sa
from sqlalchemy.orm import ORMExecuteState, Session

from fencepost._runtime.user_warnings import warn
from fencepost.sqlalchemy._arrivals import BEFORE_ROWS, LOCKING, watching_lookups
from fencepost.sqlalchemy._kept_values import stale_values
from fencepost.sqlalchemy._objects import Attributes, columns_of

_locked: WeakKeyDictionary[Session, ref[Any]] = WeakKeyDictionary()
"""The transaction in which each session last had a lock."""


def check_locking_queries(session: Session) -> None:
    """Check the session's queries until its transaction ends."""
    if session not in _locked:
        sa.event.listen(session, "do_orm_execute", _execute)
    _locked[session] = ref(session.get_transaction())


def _execute(execution: ORMExecuteState) -> sa.Result[Any] | None:
    session = execution.session
    if execution.is_relationship_load:  # with any listener, SQLAlchemy 2.0 passes on a stream's options, and fails
        execution.update_execution_options(stream_results=False, yield_per=None)
    is_locked = session.in_transaction() and session.get_transaction() is _locked[session]()
    is_write = execution.is_insert or execution.is_update or execution.is_delete
    if is_write or not (is_locked and execution.is_orm_statement and session.identity_map):
        return None

    kept: dict[Any, Attributes] = {}  # by execution context, since a sharded query has several
    # The value of the option `prebuffer_rows`, which makes SQLAlchemy read all rows at once. It is a list so that
    # `before_rows` can still make it true by appending to it, since SQLAlchemy tests the option only afterwards.
    prebuffer: list[Any] = []

    def before_rows(context: Any, sql: str) -> None:
        def note(instance: Any) -> None:
            loaded = vars(instance).keys() & columns_of(sa.inspect(instance).mapper)
            kept.setdefault(context, []).append((instance, loaded))

        options = context.execution_options
        is_stream = options.get("stream_results") or options.get("yield_per")
        is_checked = LOCKING.search(sql) and not (is_stream or options.get("populate_existing"))
        if is_checked or execution.is_relationship_load:  # an eager loader's rows must not count as the outer query's
            prebuffer.append(context)
            reading.enter_context(watching_lookups(session.identity_map, note if is_checked else lambda _: None))

    added = {"prebuffer_rows": execution.execution_options.get("prebuffer_rows") or prebuffer, BEFORE_ROWS: before_rows}
    with contextlib.ExitStack() as reading:
        result = execution.invoke_statement(execution_options=added)

    for context, attributes in kept.items():
        for state, name in stale_values(execution, context, attributes, {}):
            warn(
                f"{state.mapper.attrs[name]} differs from its locked row, because a query keeps the values that the "
                "session has already loaded, so an update could be lost; lock the row with its first query, or flush "
                "your changes and add `execution_options(populate_existing=True)` to the locking query"
            )
    return result
