"""The rows that a query of SQLAlchemy names."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import sqlalchemy as sa
from sqlalchemy.orm import Mapper, ORMExecuteState, Session
from sqlalchemy.orm.util import AliasedInsp

from fencepost import _native
from fencepost._runtime.native_calls import run, run_async
from fencepost._sql.drivers import with_numbered_markers
from fencepost._sql.postgres_steps import Found, entries_of
from fencepost._sql.row_keys import Keys, touch_all
from fencepost._sql.strict_tables import Database, Mode, batches, note_error, related_rows
from fencepost.errors import Invalid

# The values of `lazy` that load a relationship together with its object.
EAGER = ("joined", "selectin", "subquery", "immediate", False)
_ONLY_KEYS = "and select only its key, as in `select(Order.id)`"


class Connected(Database):
    """A connection of SQLAlchemy."""

    def __init__(self, connection: sa.Connection) -> None:
        super().__init__(connection.dialect.name, connection)
        self.connection = connection
        self._driver: Any = connection.connection.dbapi_connection

    @property
    def driver(self) -> object:
        """The driver's own connection."""
        return self.connection.connection.driver_connection

    def execute(self, sql: str, values: Sequence[object] | None = None) -> Sequence[Sequence[Any]]:
        """Run a statement, and return its rows."""
        if values and self.connection.dialect.paramstyle == "numeric_dollar":
            sql = with_numbered_markers(sql, values)
        options = {"no_parameters": values is None}  # a driver would otherwise take each `%` for a parameter
        with self.connection.exec_driver_sql(sql, None if values is None else tuple(values), options) as result:
            return result.all() if result.returns_rows else ()

    def entries(self, rows: Any) -> Iterable[dict[str, Any]]:
        """Return the rows in the tables of the query and of its subclasses."""
        _refuse_eager_options(self.connection, rows)
        schemas = self.connection.get_execution_options().get("schema_translate_map") or {}
        tables = []
        for table, keys in _keys(self.connection, rows, with_texts=True):
            key = [part.name for part in table.primary_key]
            texts = [row[len(key) :] for row in keys if row[-1] is not None]  # an outer join can find no row
            tables.append(Found(schemas.get(table.schema, table.schema), table.name, key, texts))
        return entries_of(tables)

    def touch(self, rows: Any, column: str, mode: Mode, fences: Mapping[str, int]) -> tuple[list[Keys], bool]:
        """Update the rows in the tables of the query and of its subclasses."""
        if mode == "advance":
            _refuse_eager_options(self.connection, rows)
        found: list[Keys] = [
            _TypedKeys(self, table, column, batch)
            for table, keys in _keys(self.connection, rows, with_texts=False)
            for batch in batches(keys)
        ]
        return touch_all(self, found, mode, fences)

    def discard(self) -> None:
        """See `Database`."""
        if not self.connection.closed:
            self.connection.invalidate()

    def wait(self, call: _native.Call) -> Any:
        """Wait for a call to the store, without blocking the event loop of an asyncio driver."""
        return self._driver.run_async(lambda _: run_async(call)) if self.connection.dialect.is_async else run(call)


class _TypedKeys(Keys):
    """Rows whose keys pass through the types of their columns."""

    def __init__(self, database: Connected, table: sa.Table, column: str, keys: Sequence[Any]) -> None:
        super().__init__(table.name, shows_writer=database.is_mysql)
        # A table of our own: the model need not have the column, and its `onupdate` values must not change.
        key = [sa.Column(part.name, part.type) for part in table.primary_key]
        fence = sa.Column(column, sa.BigInteger)
        self._table = sa.Table(table.name, sa.MetaData(), *key, fence, schema=table.schema)
        self._fence = key[0] if database.is_sqlite else fence
        self._where = matching(key, keys)

    def update(self, database: Connected) -> None:
        database.connection.execute(self._table.update().where(self._where).values({self._fence: self._fence}))

    def select(self, database: Connected, proof: str = "NULL") -> Sequence[Sequence[Any]]:
        query: Any = sa.select(self._fence, sa.literal_column(proof).label("proof")).where(self._where)
        return database.connection.execute(query.with_for_update(read=True)).all()  # SQLite leaves the clause out


@sa.event.listens_for(sa.Engine, "handle_error")
def _note_error(context: sa.engine.ExceptionContext) -> None:
    if context.connection is not None:
        note_error(context.connection, context.original_exception)


def connect(session: Session | sa.Connection, queries: Sequence[Any]) -> list[Connected]:
    """Return the connection that writes the rows of each query."""
    connections = [_connection(session, rows) for rows in queries]
    connected = {connection: Connected(connection) for connection in connections}
    return [connected[connection] for connection in connections]


def _connection(session: Session | sa.Connection, rows: Any) -> sa.Connection:
    if not isinstance(session, Session):
        return session
    mapper = next(iter(_mappers(rows)), None)
    return session.connection(bind_arguments={"mapper": mapper, "clause": _tables(rows)[0].update()})


def _mappers(rows: Any, part: str = "entity") -> list[Mapper[Any]]:
    """Return the classes that a query reads. With the part "expr", only those that it selects as a whole."""
    if not isinstance(rows, sa.Select):
        raise Invalid(f"a {type(rows).__name__} names no rows; pass a query such as `select(Order).filter_by(id=42)`")
    found = (sa.inspect(selected.get(part), raiseerr=False) for selected in rows.column_descriptions)
    return list(dict.fromkeys(each.mapper for each in found if isinstance(each, (Mapper, AliasedInsp))))


def refuse_eager_models(rows: Any) -> None:
    """Raise if a model of the query always loads the rows of a relationship too."""
    if any(link.lazy in EAGER for link in _relationships(rows)):
        raise related_rows(_ONLY_KEYS)


def _refuse_eager_options(connection: sa.Connection, rows: Any) -> None:
    """Raise if an option such as `joinedload` does that. SQLAlchemy does not list options, so this loads one row."""
    if not _relationships(rows):
        return
    plain = sa.select(*(selected["expr"] for selected in rows.column_descriptions))
    if rows.compare(plain if rows.whereclause is None else plain.where(rows.whereclause)):
        return

    def refuse_further_query(execution: ORMExecuteState) -> None:
        if execution.is_relationship_load:
            raise related_rows(_ONLY_KEYS)

    with Session(connection, join_transaction_mode="rollback_only") as session:
        sa.event.listen(session, "do_orm_execute", refuse_further_query)
        found = [value for row in session.execute(rows.limit(1)).unique(id).all() for value in row]
        if any(all(loaded is not value for value in found) for loaded in session):
            raise related_rows(_ONLY_KEYS)


def _relationships(rows: Any) -> list[Any]:
    classes = [each for mapper in _mappers(rows, "expr") for each in mapper.self_and_descendants]
    return [link for each in classes for link in each.relationships]


def _tables(rows: Any) -> list[sa.Table]:
    """Return the tables that a query reads. A class that inherits can have several."""
    inherited = (table for mapper in _mappers(rows) for table in mapper.tables)
    found: list[Any] = [*inherited, *(getattr(column, "table", None) for column in rows.selected_columns)]
    sources = list(dict.fromkeys(source for source in found if source is not None))
    if not sources or not all(isinstance(source, sa.Table) and len(source.primary_key) for source in sources):
        raise Invalid("the query must select from tables with a primary key, and not from an alias or a subquery")
    return sources


def _keys(connection: sa.Connection, rows: Any, *, with_texts: bool) -> Iterator[tuple[Any, Sequence[Any]]]:
    """Yield each table that has a part of these rows, with primary keys in that table. Their texts can follow them."""

    def columns(table: Any) -> list[Any]:
        return [*table.primary_key, *(sa.cast(part, sa.Text).label(None) for part in table.primary_key if with_texts)]

    tables = _tables(rows)
    classes = [each for mapper in _mappers(rows) for each in mapper.self_and_descendants]
    # With joined inheritance, a subclass keeps a part of each row in a table that the query does not read.
    subclasses = [each for each in classes if not (each.single or each.concrete or each.local_table in tables)]
    for table in tables:
        keys = connection.execute(rows.with_only_columns(*columns(table), maintain_column_froms=True)).all()
        yield table, keys
        for subclass in (each for each in subclasses if each.base_mapper.local_table is table):
            joined = sa.select(*columns(subclass.local_table)).select_from(subclass.persist_selectable)
            for batch in batches(keys):
                chosen = matching(list(table.primary_key), [row[: len(table.primary_key)] for row in batch])
                yield subclass.local_table, connection.execute(joined.where(chosen)).all()


def matching(key: Sequence[Any], keys: Sequence[Any]) -> Any:
    """Return the condition that the columns of `key` have one of these values."""
    return sa.tuple_(*key).in_(keys) if len(key) > 1 else key[0].in_([value for (value,) in keys])
