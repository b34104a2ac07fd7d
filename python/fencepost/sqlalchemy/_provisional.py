"""Lets queries overwrite the values that a lock has loaded into an asyncio session.

A query never overwrites a loaded attribute, not even with FOR UPDATE, and so an update could be lost. The lock's values
are therefore *provisional*: they expire while SQLAlchemy reads a query's rows, and come back unless it has filled them.

A listener wraps each query of the session, and `_hidden` does the expiring, which this module calls *hiding*. A *link*
is a relationship, and a *fingerprint* is a text that shows whether the program has changed a value in place.

Rejected: `populate_existing`, which discards pending changes, and on MySQL lets a plain query replace a locked row with
its snapshot; repeating the query, which can have effects or lock other rows.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any
from weakref import WeakKeyDictionary, ref

import sqlalchemy as sa
from sqlalchemy.ext.mutable import Mutable
from sqlalchemy.orm import InstanceState, ORMExecuteState, Session, class_mapper
from sqlalchemy.orm.attributes import set_committed_value

from fencepost.sqlalchemy._arrivals import BEFORE_ROWS, LOCKING, announcing, refreshed_by
from fencepost.sqlalchemy._contents import are_equal, fingerprint, is_mutable
from fencepost.sqlalchemy._kept_values import stale_values, warn_of_kept_value
from fencepost.sqlalchemy._objects import Attributes, columns_of, load, load_expired, loaded_attributes, noload_links

_sessions: WeakKeyDictionary[Session, _Provisional] = WeakKeyDictionary()


def reload(session: Session, expired: Attributes) -> None:
    """Give these attributes provisional values."""
    if session not in _sessions:
        _sessions[session] = _Provisional(session)
    _sessions[session].reload(expired)


class _Provisional:
    """The provisional values of one session. They outlast the transaction, as expired attributes would."""

    def __init__(self, session: Session) -> None:
        self._session: Any = ref(session)
        self._transaction: Any = lambda: None
        """A weak reference to the transaction of the latest lock."""
        self._is_loading = False
        self._values: WeakKeyDictionary[InstanceState[Any], dict[str, str | None]] = WeakKeyDictionary()
        """The names of each object's provisional attributes, with their fingerprints."""
        self._link_loads: Counter[Any] = Counter()
        """How many queries have loaded each relationship, which tells a really empty one from a placeholder."""
        sa.event.listen(session, "do_orm_execute", self._execute)
        session.get = self._get  # type: ignore[method-assign]  # no event tells of a `get` without a query

    def reload(self, expired: Attributes) -> None:
        self._values.clear()
        # Nothing needs hiding here, but `announcing` learns from these rows how SQLAlchemy reads them.
        with self._loading() as session, announcing(session, lambda _: None):
            load_expired(session, expired)

        self._transaction = ref(session.get_transaction())
        for instance, names in loaded_attributes(session):
            state = sa.inspect(instance)
            self._values[state] = {**dict.fromkeys(names), **_fingerprints(state, names & state.dict.keys())}

    def _execute(self, execution: ORMExecuteState) -> sa.Result[Any] | None:
        if execution.is_relationship_load:  # with any listener, SQLAlchemy 2.0 passes on a stream's options, and fails
            execution.update_execution_options(stream_results=False, yield_per=None)
            self._link_loads[getattr(execution.loader_strategy_path, "prop", None)] += 1
        if self._is_loading or not (execution.is_orm_statement and (self._values or self._is_locked())):
            return None
        if not (execution.is_insert or execution.is_update or execution.is_delete):
            return self._query(execution)
        result = execution.invoke_statement()
        if not isinstance(result, sa.ChunkedIteratorResult):  # it has no objects
            return result
        rows = result.freeze()  # SQLAlchemy has computed the objects of RETURNING from their provisional values
        self._renew(value for row in rows() for value in row)
        return rows()

    def _query(self, execution: ORMExecuteState) -> sa.Result[Any] | None:
        """Run a query with each object's replaceable values hidden from its row. Return None to let it run as usual.

        After a locking query, also load what it has left out, and warn of the kept values that differ from their rows.
        """
        session = execution.session
        options: dict[str, Any] = {"prebuffer_rows": True}
        if execution.execution_options.get("stream_results") or execution.execution_options.get("yield_per"):
            statement: Any = execution.statement
            sql = str(statement.compile(session.get_bind(**execution.bind_arguments)))
            if not (LOCKING.search(sql) and _can_return_earlier_objects(session, sql)):
                return None
            options.update(stream_results=False, yield_per=None)

        hidden: Attributes = []
        # By the execution context of each statement, since a sharded query has several:
        locked: dict[Any, Attributes] = {}  # what was hidden from a locking statement
        compared: dict[Any, Attributes] = {}  # what it has not renewed, so that we compare it with the database
        is_exact: dict[Any, bool] = {}  # whether only the objects of its rows were announced
        # By the id of each object:
        kept: dict[int, set[str]] = {}  # the columns that must match the locked row, but could not be hidden
        visible: dict[int, set[str]] = {}  # the attributes that stayed loaded, so any further one is from its row
        earlier_loads = self._link_loads.copy()
        undo = contextlib.ExitStack()  # puts back the hidden values that nothing has replaced
        reading = contextlib.ExitStack()  # stops the hiding of further objects

        def before_rows(context: Any, sql: str) -> None:
            is_locking = bool(LOCKING.search(sql))

            def hide(instance: Any) -> None:
                names = self._replaceable(sa.inspect(instance), locking=is_locking)
                if is_locking:
                    locked.setdefault(context, []).append((instance, names - _empty_noload_links(instance)))
                    kept[id(instance)] = self._promised(sa.inspect(instance)) - names
                if names:
                    hidden.append((instance, names))
                    self._hide([(instance, names)], undo)
                visible[id(instance)] = set(vars(instance))

            is_exact[context] = reading.enter_context(announcing(session, hide, refreshed_by(execution)))

        with undo:
            with reading:
                result = execution.invoke_statement(execution_options={**options, BEFORE_ROWS: before_rows})
            _drop_placeholders(hidden, self._link_loads - earlier_loads)

            # The query may have left out a part of its objects, such as the columns of a subclass.
            for context, attributes in locked.items():
                dialect = context.dialect.name
                returned = _returned(attributes, visible)
                with session.no_autoflush:
                    load(session, returned, locking=dialect != "postgresql")  # MySQL would read its snapshot
                _drop_placeholders(hidden, self._link_loads - earlier_loads)
                # MySQL reads a present row only by locking it, so we must know which objects the query has returned.
                if is_exact[context] or dialect == "postgresql":
                    compared[context] = _not_renewed(attributes, kept)

        for context, attributes in compared.items():
            with self._loading():
                for state, name in stale_values(execution, context, attributes, self._values):
                    warn_of_kept_value(state, name)
        return result

    def _get(self, *args: Any, **options: Any) -> Any:
        session = self._session()
        found = type(session).get(session, *args, **options)
        # Outside a transaction, the query would begin one, and the next `fenced_async` would refuse the session.
        if session.in_transaction() and not self._renew([found]) and not sa.inspect(found).modified:
            session.expire(found)
            return type(session).get(session, *args, **options)
        return found

    def _renew(self, values: Iterable[Any]) -> bool:
        """Replace the provisional columns of the objects among these values. Return False if a row is missing."""
        found = (sa.inspect(value, raiseerr=False) for value in values)
        states = {state for state in found if isinstance(state, InstanceState) and state.persistent}
        stale = [(state.object, self._replaceable(state) & columns_of(state.mapper)) for state in states]
        with contextlib.ExitStack() as undo:
            if any(names for _, names in stale):
                self._hide(stale, undo)
                with self._loading() as session:
                    load(session, stale)
            return all(names <= vars(instance).keys() for instance, names in stale)

    @contextlib.contextmanager
    def _loading(self) -> Iterator[Session]:
        self._is_loading = True
        try:
            with self._session().no_autoflush:
                yield self._session()
        finally:
            self._is_loading = False

    def _is_locked(self) -> bool:
        return self._session().in_transaction() and self._session().get_transaction() is self._transaction()

    def _promised(self, state: InstanceState[Any]) -> set[str]:
        """Return the loaded columns that must match the row after a locking query."""
        loaded = state.dict.keys() & columns_of(state.mapper)
        return loaded if self._is_locked() else loaded & self._values.get(state, {}).keys()

    def _replaceable(self, state: InstanceState[Any], *, locking: bool = False) -> set[str]:
        """Return the provisional attributes without a pending change. Under the lock, `locking` adds all columns."""
        provisional, loaded, columns = self._values.get(state, {}), state.dict, columns_of(state.mapper)
        for name in provisional.keys() - loaded.keys():
            del provisional[name]  # it has expired, so its next value comes from the program's own query
        names = provisional.keys() & state.mapper.relationships.keys()
        if state.mapper.version_id_col is None:
            names |= columns.intersection(loaded if locking and self._is_locked() else provisional)
        elif locking and not state.modified:  # otherwise a newer version would conceal a conflict
            names |= columns.intersection(provisional)
        mutated = {name for name, text in _fingerprints(state, provisional).items() if text != provisional[name]}
        names -= mutated
        return names & state.unmodified if state.modified else names

    def _hide(self, attributes: Attributes, undo: contextlib.ExitStack) -> None:
        """Unload these attributes until `undo` closes."""
        for instance, names in attributes:
            undo.enter_context(_hidden(instance, names, self._values.get(sa.inspect(instance), {})))


def _can_return_earlier_objects(session: Session, sql: str) -> bool:
    classes = set(map(type, session.identity_map.values()))
    return any(table.name.lower() in sql.lower() for model in classes for table in class_mapper(model).tables)


def _returned(hidden: Attributes, visible: dict[int, set[str]]) -> Attributes:
    """Return the objects that a query has filled. Add the filled columns, since the next locking query hides them."""
    return [
        (instance, names | (filled & columns_of(sa.inspect(instance).mapper)))
        for instance, names in hidden
        if (filled := vars(instance).keys() - visible[id(instance)])
    ]


def _not_renewed(hidden: Attributes, kept: dict[int, set[str]]) -> Attributes:
    """Return the columns that a locking query has not filled, whether they were hidden from it or not."""
    return [
        (instance, kept[id(instance)] | ((names & columns_of(sa.inspect(instance).mapper)) - vars(instance).keys()))
        for instance, names in hidden
    ]


def _drop_placeholders(hidden: Attributes, loaded_links: Counter[Any]) -> None:
    """Unload the empty values that `lazy="noload"` has put in the place of hidden ones."""
    for instance, names in hidden:
        for name in names & _empty_noload_links(instance):
            if sa.inspect(instance).mapper.relationships[name] not in loaded_links:
                del sa.inspect(instance).dict[name]


def _empty_noload_links(instance: Any) -> set[str]:
    loaded = vars(instance)
    return {name for name in noload_links(sa.inspect(instance).mapper) & loaded.keys() if not loaded[name]}


@contextlib.contextmanager
def _hidden(instance: Any, names: set[str], provisional: dict[str, str | None]) -> Iterator[None]:
    """Unload the attributes. Afterwards, put back each value that the block has not replaced."""
    state, loaded = sa.inspect(instance), vars(instance)
    entries = {name: provisional.pop(name) for name in provisional.keys() & names}
    # Only provisional values have an earlier fingerprint. The program may have changed any other mutable value in
    # place, so that value comes back, with a warning, if the row has a different one.
    unwatched = _fingerprints(state, names.difference(entries))
    # `expire` would cut off a collection for good, and so `order.items.append(await …)` would lose the item.
    links = state.mapper.relationships
    collections = {link.key: loaded.pop(link.key) for link in links if link.uselist and link.key in names}
    if values := {name: loaded[name] for name in names.difference(collections)}:
        state.session.expire(instance, values)
    try:
        yield
    finally:
        provisional.update((name, entries[name]) for name in entries.keys() - loaded.keys())
        # An equal container stays too. The program may hold it in a variable, and change it later.
        for name, old in collections.items():
            if name not in loaded or _members(old) == _members(loaded[name]):
                loaded[name] = old
        for name, old in values.items():
            if name not in loaded or (name not in links and is_mutable(old) and are_equal(old, loaded[name])):
                set_committed_value(instance, name, old)
    for name, before in unwatched.items():
        if fingerprint(loaded[name]) != before:
            set_committed_value(instance, name, values[name])
            warn_of_kept_value(state, name)


def _fingerprints(state: InstanceState[Any], names: Iterable[str]) -> dict[str, str]:
    """Return a text for each value that can change in place without SQLAlchemy's notice, such as plain JSON."""
    loaded = state.dict
    mutable = (name for name in names if is_mutable(loaded[name]) and name not in state.mapper.relationships)
    return {name: fingerprint(loaded[name]) for name in mutable if not isinstance(loaded[name], Mutable)}


def _members(collection: Any) -> Any:
    return list(map(id, collection)) if isinstance(collection, list) else collection  # a model's `==` could load
