"""Warns if a lock expires a relationship that a query has loaded with a filter. SQLAlchemy then forgets the filter.

An object does not show how it was loaded, so this notes the loader options of each session's queries. SQLAlchemy has no
public view of them. So this warning depends on private attributes, but no result does.

Rejected: keeping the old members, which were chosen before the lock; repeating the filter, which for `contains_eager`
is the whole query; comparing the members before and after, which takes each row of another writer for a lost filter.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from weakref import WeakKeyDictionary

import sqlalchemy as sa
from sqlalchemy.orm import Load, LoaderCriteriaOption, RelationshipProperty, Session

from fencepost._frameworks.sqlalchemy_writes import session_of
from fencepost._runtime.logs import log_once
from fencepost._runtime.user_warnings import warn

_filtered: WeakKeyDictionary[Session, set[tuple[RelationshipProperty[Any], bool]]] = WeakKeyDictionary()
"""Relationships, and whether the filter is a `with_loader_criteria`. An object keeps those of its first query."""


def warn_of_filters(session: Session) -> None:
    """Call it before the session's objects expire."""
    losing = {
        str(link)
        for link, is_criteria in _filtered.pop(session, ())
        for state in session.identity_map.all_states()
        if link.key in state.dict
        and state.mapper.isa(link.parent)
        and not (is_criteria and _has_criteria(link, state.load_options))
    }
    for name in sorted(losing):
        warn(
            f"this session has loaded {name} with a filter, which the lock drops, so it can now have all related rows; "
            "call `session.expire_all()` before the lock, and repeat the query under it"
        )


@sa.event.listens_for(sa.Engine, "after_cursor_execute")
def _note_filters(connection: object, _cursor: object, _sql: str, _values: object, context: Any, _many: bool) -> None:
    query = getattr(context, "invoked_statement", None)
    if not isinstance(query, sa.Executable) or (session := session_of(connection)) is None:
        return
    try:
        if options := query._with_options:
            _filtered.setdefault(session, set()).update(_filters_in(options))
    except (AttributeError, LookupError, TypeError):  # the user's statement must not fail because of us
        log_once(
            "this version of SQLAlchemy keeps loader options in an unknown way, so a lock may drop the filter of a "
            "loaded relationship without a warning; upgrade fencepost"
        )


def _filters_in(options: Any) -> Iterator[tuple[RelationshipProperty[Any], bool]]:
    steps: list[Any] = [step for option in options if isinstance(option, Load) for step in option.context]
    for step in steps:
        # The path ends with the relationship and its target.
        if len(step.path) > 1 and isinstance(link := step.path[-2], RelationshipProperty):
            is_contains_eager = link.uselist and "eager_from_alias" in step.local_opts
            if step._extra_criteria or step.strategy == (("lazy", "noload"),) or is_contains_eager:
                yield link, False
            elif _has_criteria(link, options):
                yield link, True


def _has_criteria(link: RelationshipProperty[Any], options: Any) -> bool:
    criteria: list[Any] = [option for option in options if isinstance(option, LoaderCriteriaOption)]
    return any(issubclass(link.mapper.class_, each.root_entity or each.entity.class_) for each in criteria)
