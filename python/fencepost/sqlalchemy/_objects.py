"""Loads the expired objects of a session in batches. With asyncio, an expired attribute raises `MissingGreenlet`."""

from __future__ import annotations

import contextlib
import functools
from collections import defaultdict
from typing import Any

import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.orm import InstanceState, Mapper, Session
from sqlalchemy.sql import visitors

from fencepost._runtime.logs import log_once
from fencepost._sql.strict_tables import batches
from fencepost.sqlalchemy._rows import EAGER, matching

Attributes = list[tuple[Any, set[str]]]
"""Objects, each with the names of some attributes."""


def loaded_attributes(session: Session) -> Attributes:
    """Return the session's objects, with the columns and relationships that a program can read without a query."""
    return [(each, _readable(sa.inspect(each))) for each in session.identity_map.values()]


def load_expired(session: Session, expired: Attributes) -> None:
    """Load these attributes again after `expire_all`."""
    if sum(1 for _, names in expired if names) > 1000:
        log_once(
            "a lock loads all objects of its asyncio session again, and this session has over 1,000; in a loop with a "
            "lock for each row, keep the rows' keys instead of their objects, and query each object under its lock"
        )

    # Only the options of an object's first query say whether to load a relationship with `lazy="noload"`.
    for instance, names in expired:
        state = sa.inspect(instance)
        if state.load_options and names & noload_links(state.mapper):
            _refresh(session, instance, names)

    load(session, [(each, names - noload_links(sa.inspect(each).mapper)) for each, names in expired])


def load(session: Session, wanted: Attributes, *, locking: bool = False) -> None:
    """Load those of the attributes that are missing, with a query for each class and each relationship."""
    groups: dict[tuple[Mapper[Any], frozenset[str], tuple[Any, ...]], Attributes] = defaultdict(list)
    for instance, names in wanted:
        state = sa.inspect(instance)
        links = frozenset(state.mapper.relationships.keys()) & names
        criteria = tuple(each for each in state.load_options if links and isinstance(each, orm.LoaderCriteriaOption))
        groups[state.mapper, links, criteria].append((instance, names))
    known = set(session.identity_map.keys() if any(links for _, links, _ in groups) else ())

    # Parents come first, since their relationships also load the children.
    for (mapper, links, criteria), group in sorted(groups.items(), key=lambda entry: -len(entry[0][1])):
        missing = {sa.inspect(instance).identity: names for instance, names in group if names - vars(instance).keys()}
        for batch in batches(list(missing)):
            query = _select(mapper, columns_of(mapper) & set().union(*missing.values()), links)
            query = query.options(*criteria).where(matching(key_of(mapper), batch))
            session.scalars(query.with_for_update(read=True) if locking else query).unique().all()

    for instance, names in wanted:
        # Only `refresh` repeats the options of the object's first query. They say what to load of a new child.
        state = sa.inspect(instance)
        grown = {name for name in names if state.load_options and not known.issuperset(_related(state, name))}
        if rest := grown | (names - state.dict.keys()):
            _refresh(session, instance, rest)


def noload_links(mapper: Mapper[Any]) -> set[str]:
    """Return the relationships that a query fills with an empty placeholder, unless an option loads them."""
    return {link.key for link in mapper.relationships if link.lazy in ("noload", None)}


@functools.lru_cache(maxsize=1000)
def columns_of(mapper: Mapper[Any]) -> frozenset[str]:
    """Return the attributes that any query reads from a table: no `query_expression`, and not the primary key."""
    return frozenset(
        each.key
        for each in mapper.column_attrs
        if any(isinstance(part, sa.ColumnClause) for part in visitors.iterate(each.columns[0]))
    ).difference(part.key for part in key_of(mapper))


def key_of(mapper: Mapper[Any]) -> list[Any]:
    """Return the attributes of the primary key."""
    return [getattr(mapper.class_, mapper.get_property_by_column(column).key) for column in mapper.primary_key]


def _readable(state: InstanceState[Any]) -> set[str]:
    columns = state.mapper.column_attrs
    # After a change, these two kinds leave a mark in the object's dict. It is no value.
    links = [link.key for link in state.mapper.relationships if link.lazy not in ("write_only", "dynamic")]
    names = state.dict.keys() & [*columns.keys(), *links]

    # A column that a new object has never set reads as None.
    unset = () if state.load_options else columns_of(state.mapper) - names - state.expired_attributes
    return names.union(name for name in unset if not columns[name].deferred)


def _refresh(session: Session, instance: Any, names: set[str]) -> None:
    with contextlib.suppress(sa.exc.InvalidRequestError):  # its row is deleted
        session.refresh(instance, names)


def _select(mapper: Mapper[Any], columns: frozenset[str], links: frozenset[str]) -> Any:
    """Return a query that loads these columns and relationships, and no others."""
    chosen = (link.key for link in mapper.relationships if link.key in links or link.lazy in EAGER)
    return sa.select(mapper).options(
        orm.load_only(*key_of(mapper), *(getattr(mapper.class_, name) for name in sorted(columns))),
        *((orm.selectinload if name in links else orm.lazyload)(getattr(mapper.class_, name)) for name in chosen),
    )


def _related(state: InstanceState[Any], name: str) -> list[Any]:
    members = state.attrs[name].history.sum() if name in state.mapper.relationships else ()
    return [sa.inspect(member).identity_key for member in members if member is not None]
