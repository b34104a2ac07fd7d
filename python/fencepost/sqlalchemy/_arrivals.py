"""Calls a function for an object of a session just before a query's row fills it, which we call *announcing* it.

SQLAlchemy has no such event, but it calls `identity_map.get` for each row, so this module wraps that method. Since
SQLAlchemy does not promise those calls, we announce all objects of the session until we have seen a query make them.
That is still right, but each query then takes time for every object. A refresh makes no such call either, so we also
announce all objects if its options do not name the one that it fills.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import sqlalchemy as sa
from sqlalchemy.orm import InstanceState, ORMExecuteState, Session

from fencepost._runtime.logs import log_once

# Only its text shows whether a statement locks.
LOCKING = re.compile(r"\bFOR\s+(NO\s+)?(KEY\s+)?(UPDATE|SHARE)\b|\bLOCK\s+IN\s+SHARE\s+MODE\b", re.IGNORECASE)
# An execution option: the function to call between a statement and its rows, with the statement's context and text.
BEFORE_ROWS = "fencepost_before_rows"

_has_seen_lookups = False


@contextlib.contextmanager
def announcing(session: Session, announce: Callable[[Any], None], refreshed: Iterable[Any] = ()) -> Iterator[bool]:
    """Call `announce` once for each known object that the block's rows fill. Yield False if it may get others too."""
    global _has_seen_lookups
    objects: Any = session.identity_map
    if _has_seen_lookups:
        with watching_lookups(objects, announce) as asked:
            for each in refreshed:
                asked.add(sa.inspect(each).identity_key)
                announce(each)
            yield len(asked) <= 1  # a refresh has one object
        return

    # Announce everything, and find out whether SQLAlchemy looks up each object that gains attributes in the block.
    for each in objects.values():
        announce(each)
    sizes = {key: len(vars(each)) for key, each in objects.items()}
    with watching_lookups(objects, lambda _: None) as asked:
        yield False

    filled = {key for key, each in objects.items() if len(vars(each)) > sizes.get(key, 0)}
    if filled and filled <= asked:
        _has_seen_lookups = True
    elif filled - sizes.keys() - asked:  # an earlier object proves nothing, since `refresh` needs no lookup
        log_once(
            "this version of SQLAlchemy reads rows in an unknown way; results stay right, but after a lock each query "
            "takes time for all objects of its asyncio session: upgrade fencepost, or keep few objects in a session"
        )


def refreshed_by(execution: ORMExecuteState) -> list[Any]:
    """Return the objects that a query may fill without a lookup: for `refresh`, or an expired or deferred column."""
    if not execution.is_column_load:
        return []
    state = getattr(execution.load_options, "_refresh_state", None)
    return [state.object] if isinstance(state, InstanceState) else list(execution.session.identity_map.values())


@contextlib.contextmanager
def watching_lookups(objects: Any, on_found: Callable[[Any], None]) -> Iterator[set[Any]]:
    """Collect the keys that the block looks up in this identity map. An inner block keeps its lookups to itself."""
    asked: set[Any] = set()

    def get(key: Any, default: Any = None) -> Any:
        found = type(objects).get(objects, key, default)
        if key not in asked and found is not default:
            on_found(found)
        asked.add(key)
        return found

    overrides = getattr(objects, "__dict__", {})
    outer = overrides.get("get")
    overrides["get"] = get
    try:
        yield asked
    finally:
        if outer:
            overrides["get"] = outer
        else:
            del overrides["get"]


@sa.event.listens_for(sa.Engine, "after_cursor_execute")
def _before_rows(_connection: object, _cursor: object, sql: str, _values: object, context: Any, *_: bool) -> None:
    # By now the session has flushed, and the server has granted the row locks.
    if context and (call := context.execution_options.get(BEFORE_ROWS)):
        call(context, sql)
