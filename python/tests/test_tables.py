"""Fenced transactions, as docs/languages/python-databases.md writes them, on the real drivers and frameworks."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from typing import Any

import django
import psycopg
import psycopg2
import pymysql
import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from conftest import ORACLE_MYSQL, recipe, run, until
from django.db import migrations, models, transaction
from shops import Add, Base, Order, Shop, django_state
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    joinedload,
    lazyload,
    mapped_column,
    relationship,
    selectinload,
)
from sqlalchemy.orm.exc import StaleDataError
from writers import LIBRARIES, Writer, column

import fencepost
import fencepost.django
import fencepost.sqlalchemy
from fencepost import sql
from fencepost.testing import MemoryStore

pytest_plugins = ["shops"]


@pytest.mark.quick
def test_a_paused_holder_cannot_write_after_the_next_one_has_read(
    shop: Shop, add: Add, fencepost_store: MemoryStore
) -> None:
    has_read = threading.Event()
    wakes = threading.Event()

    def pause() -> int:
        has_read.set()
        wakes.wait(30)
        return 1

    def let_it_write() -> int:
        wakes.set()
        with pytest.raises(fencepost.Stale):
            paused.result(30)
        return 100

    with ThreadPoolExecutor() as threads:
        paused = threads.submit(add, locks=fencepost_store.locks, price=pause)
        until(lambda: has_read.is_set() or paused.done())
        fencepost_store.advance("1m")
        add(locks=fencepost_store.locks, price=let_it_write)
    assert shop.total() == 100


@pytest.mark.quick
def test_nothing_is_committed_after_the_lease(shop: Shop, add: Add, fencepost_store: MemoryStore) -> None:
    def lose() -> int:
        fencepost_store.end_lease("orders/42")
        return 1

    with pytest.raises(fencepost.Lost):
        add(locks=fencepost_store.locks, price=lose)
    assert shop.total() == 0


def test_no_update_is_lost(shop: Shop, add: Add) -> None:
    with fencepost.open(shop.url, fenced=True) as locks, ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda _: add(locks=locks, price=lambda: 1), range(8)))
    assert shop.total() == 8


def test_a_table_without_the_check_is_refused(shop: Shop, add: Add, fencepost_store: MemoryStore) -> None:
    shop.unfence()
    with pytest.raises(fencepost.Invalid, match="--strict"):
        add(locks=fencepost_store.locks, price=lambda: 1)


def test_an_open_transaction_is_refused(shop: Shop, fencepost_store: MemoryStore) -> None:
    with (
        fencepost_store.locks.lock("a") as lease,
        shop.connect() as connection,
        Session(shop.engine) as session,
        shop.django(),
        transaction.atomic(),
    ):
        connection.cursor().execute("BEGIN")
        session.get(Order, 42)
        for block in (
            sql.fenced(connection, lease, sql.Rows("orders", id=42)),
            fencepost.sqlalchemy.fenced(session, lease, sa.select(Order)),
            fencepost.django.fenced(lease, django_state().apps.get_model("shop.Order").objects.all()),
        ):
            with pytest.raises(fencepost.Invalid, match="transaction is open"), block:
                pass


def test_rows_with_a_composite_key_are_advanced(shop: Shop, fencepost_store: MemoryStore) -> None:
    key: list[Any] = [sa.Column("cart", sa.Uuid, primary_key=True), sa.Column("order", sa.Integer, primary_key=True)]
    items = sa.Table("Items 5%", sa.MetaData(), *key)
    items.create(shop.engine)
    shop.execute(*sql.install_statements(shop.engine.name, items.name, column="seen", key=["cart", "order"]))
    lock = fencepost_store.locks.lock("a")
    with shop.engine.connect() as connection, shop.connect() as plain:
        with (
            lock as first,
            fencepost.sqlalchemy.fenced(connection, first, items.select(), column="seen", missing_ok=True),
        ):
            connection.execute(items.insert(), [{"cart": uuid.uuid4(), "order": order} for order in range(3)])
        with lock as second, sql.fenced(plain, second, sql.Rows(items.name, order=[1, 2]), column="seen"):
            pass
        with (
            lock as third,
            fencepost.sqlalchemy.fenced(connection, third, items.select().filter_by(order=2), column="seen"),
        ):
            seen: Any = connection.scalars(sa.select(sa.column("seen")).select_from(items).order_by(items.c.order))
            assert seen.all() == [first.fence, second.fence, third.fence]
    shop.execute(*sql.removal_statements(shop.engine.name, items.name, column="seen"))
    items.drop(shop.engine)


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
def test_keys_of_any_type_name_exactly_their_rows(shop: Shop, fencepost_store: MemoryStore) -> None:
    def fences() -> list[int]:
        return list(connection.scalars(sa.text("SELECT fence FROM visits ORDER BY token, at")))

    tokens = [b"\x00'\\", b"\xff%s"]
    times = [datetime(2020, 1, day, 1, 2, 3, 4, timezone(timedelta(hours=9))) for day in (1, 2)]
    key: list[Any] = [sa.Column("token", sa.LargeBinary), sa.Column("at", sa.DateTime(timezone=True))]
    visits = sa.Table("visits", sa.MetaData(), *key, sa.PrimaryKeyConstraint("token", "at"))
    diagonal = visits.select().where(sa.tuple_(*key).in_(list(zip(tokens, times))))
    with shop.engine.begin() as connection:
        visits.create(connection)
        connection.execute(visits.insert(), [{"token": token, "at": at} for token in tokens for at in times])
    shop.execute(*sql.install_statements("postgresql", "visits"))
    lock = fencepost_store.locks.lock("a")
    with shop.engine.connect() as connection:
        with lock as first, fencepost.sqlalchemy.fenced(connection, first, diagonal):
            assert fences() == [first.fence, 0, 0, first.fence]
        for plain in (shop.connect(), psycopg2.connect(shop.url)):
            rows = sql.Rows("visits", token=tokens[1], at=times)
            with contextlib.closing(plain), lock as later, sql.fenced(plain, later, rows):
                assert fences() == [first.fence, 0, later.fence, later.fence]
    shop.execute(*sql.removal_statements("postgresql", "visits"), "DROP TABLE visits")


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
def test_the_work_keeps_the_isolation_level_of_its_connection(shop: Shop, fencepost_store: MemoryStore) -> None:
    newer, older = shop.connect(), psycopg2.connect(shop.url)
    newer.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
    older.isolation_level = "SERIALIZABLE"
    lock = fencepost_store.locks.lock("a")
    for connection in (newer, older):
        with contextlib.closing(connection), sql.fenced(connection, lock, sql.Rows("orders", id=42)) as cursor:
            cursor.execute("SHOW transaction_isolation")
            assert cursor.fetchone() == ("serializable",)
    with (
        Session(shop.engine.execution_options(isolation_level="AUTOCOMMIT")) as session,
        pytest.raises(fencepost.Invalid, match="AUTOCOMMIT"),
        fencepost.sqlalchemy.fenced(session, lock, sa.select(Order)),
    ):
        pytest.fail("the work has run")


def test_a_table_with_declared_locks_rejects_a_fence_without_a_name(shop: Shop, fencepost_store: MemoryStore) -> None:
    shop.execute(*sql.install_statements(shop.engine.name, "orders", lock="orders/{id}"))
    call = "CALL" if shop.is_mysql else "SELECT"
    for write in ("UPDATE orders SET total = 1", "DELETE FROM orders", "INSERT INTO orders (id, total) VALUES (1, 0)"):
        with pytest.raises((psycopg.Error, pymysql.Error), match="names no lock"):
            shop.execute(f"{call} fencepost_set_fence({2**62})", write)
    shop.execute(f"{call} fencepost_bypass_fence()", "UPDATE orders SET total = 1")
    shop.with_dbapi(locks=fencepost_store.locks, price=lambda: 1)
    assert shop.total() == 2


def test_a_later_migration_removes_a_declared_lock_only_on_request(shop: Shop) -> None:
    def migrate(**options: Any) -> None:
        with shop.engine.begin() as connection:
            fencepost.sqlalchemy.fence_table(Operations(MigrationContext.configure(connection)), "orders", **options)

    call = "CALL" if shop.is_mysql else "SELECT"
    under_another_lock = [f"{call} fencepost_add_fence('other', 1)", "UPDATE orders SET total = 1"]
    migrate(lock="orders/{id}")
    with pytest.raises(sa.exc.DBAPIError, match="lock=False") if shop.is_mysql else contextlib.nullcontext():
        migrate()
    with pytest.raises((psycopg.Error, pymysql.Error), match="orders/42"):
        shop.execute(*under_another_lock)

    migrate(lock=False)
    shop.execute(*under_another_lock)
    assert shop.total() == 1


@pytest.mark.parametrize("shop", ["mysql", ORACLE_MYSQL], indirect=True)
def test_a_binary_key_is_hexadecimal_in_a_declared_lock(shop: Shop, fencepost_store: MemoryStore) -> None:
    key = bytes(range(240, 256))
    shop.execute(
        "CREATE TABLE carts (id BINARY(16) PRIMARY KEY, town VARCHAR(9) CHARSET latin1 COLLATE latin1_bin, day DATE)",
        f"INSERT INTO carts VALUES (X'{key.hex()}', 'Köln', '2020-01-31')",
        *sql.install_statements("mysql", "carts", lock="{id}/{town}/{day}"),
    )
    rows = sql.Rows("carts", id=key)
    with shop.connect() as connection, fencepost_store.locks.lock("other") as other:
        with pytest.raises(fencepost.Invalid, match=f"the lock {key.hex()}"), sql.fenced(connection, other, rows):
            pass
        with (
            fencepost_store.locks.lock(f"{key.hex()}/Köln/2020-01-31") as lease,
            sql.fenced(connection, lease, rows) as cursor,
        ):
            assert cursor.execute("DELETE FROM carts") == 1
            cursor.execute("INSERT INTO carts (id, town, day) VALUES (%s, 'Köln', '2020-01-31')", [key])
    shop.execute(*sql.removal_statements("mysql", "carts"), "DROP TABLE carts")


def test_a_row_that_does_not_exist_is_refused(shop: Shop, add: Add, fencepost_store: MemoryStore) -> None:
    shop.execute(f"{'CALL' if shop.is_mysql else 'SELECT'} fencepost_bypass_fence()", "DELETE FROM orders")
    with pytest.raises(fencepost.MissingRow, match="missing_ok") as missing:
        add(locks=fencepost_store.locks, price=lambda: 1)
    assert isinstance(missing.value, fencepost.Invalid)
    assert missing.value.lock == "orders/42"


def test_each_row_of_a_list_must_exist(shop: Shop, fencepost_store: MemoryStore) -> None:
    with fencepost_store.locks.lock("a") as lease, shop.connect() as connection:
        for keys in ([], [42, 43]):
            block = sql.fenced(connection, lease, sql.Rows("orders", id=keys))
            with pytest.raises(fencepost.Invalid, match="missing_ok"), block:
                pass
        with sql.fenced(connection, lease, sql.Rows("orders", id=[42, 42])):
            pass


def test_a_missing_row_is_inserted_only_into_a_strict_table(shop: Shop, fencepost_store: MemoryStore) -> None:
    def with_dbapi(key: int) -> None:
        rows = sql.Rows("orders", id=key)
        with shop.connect() as connection, sql.fenced(connection, lease, rows, missing_ok=True) as cursor:
            cursor.execute("INSERT INTO orders (id, total) VALUES (%s, 0)", [key])

    def with_sqlalchemy(key: int) -> None:
        rows = sa.select(Order).filter_by(id=key)
        with Session(shop.engine) as session, fencepost.sqlalchemy.fenced(session, lease, rows, missing_ok=True):
            session.add(Order(id=key, total=0))

    def with_django(key: int) -> None:
        orders = django_state().apps.get_model("shop.Order").objects
        with shop.django(), fencepost.django.fenced(lease, orders.filter(pk=key), missing_ok=True):
            orders.create(pk=key, total=0)

    inserts = (with_dbapi, with_sqlalchemy, with_django)
    with fencepost_store.locks.lock("a") as lease:
        for key, insert in enumerate(inserts, 1):
            insert(key)
        shop.unfence()
        for insert in inserts:
            with pytest.raises(fencepost.Invalid, match="--strict"):
                insert(4)
    with shop.engine.connect() as connection:
        assert set(connection.scalars(sa.select(Order.id))) == {1, 2, 3, 42}


def test_a_missing_row_is_inserted_only_under_its_declared_lock(shop: Shop, fencepost_store: MemoryStore) -> None:
    def insert(execute: Callable[[str], object]) -> None:
        execute("INSERT INTO orders (id, total) VALUES (7, 0)")

    shop.execute(*sql.install_statements(shop.engine.name, "orders", lock="orders/{id}"))
    with fencepost_store.locks.lock("orders/8") as lease:
        for writer in (Writer(shop, library) for library in LIBRARIES):
            with pytest.raises(fencepost.Invalid, match="belongs to the lock orders/7"):
                writer.run(insert, lease, writer.rows(id=7), missing_ok=True)
    assert column(shop, "SELECT id FROM orders") == [42]


def test_a_query_that_loads_related_rows_is_refused(shop: Shop, fencepost_store: MemoryStore) -> None:
    class Other(DeclarativeBase):
        pass

    class Cart(Other):
        __table__ = Base.metadata.tables["orders"].to_metadata(Other.metadata)
        items: Mapped[list[Item]] = relationship(viewonly=True)

    class Item(Other):
        __tablename__ = "items"
        id: Mapped[int] = mapped_column(sa.ForeignKey("orders.id"), primary_key=True)
        cart: Mapped[Cart] = relationship(lazy="joined")

    shop.execute("CREATE TABLE items (id INT PRIMARY KEY)", "INSERT INTO items VALUES (42)")
    state = django_state()
    link = models.OneToOneField("shop.Order", models.PROTECT, primary_key=True)
    migrations.CreateModel("Item", [("order", link)]).state_forwards("shop", state)
    orders = state.apps.get_model("shop.Order").objects
    with fencepost_store.locks.lock("a") as lease, Session(shop.engine) as session, shop.django():
        for block in (
            fencepost.django.fenced(lease, orders.select_related("item")),
            fencepost.django.fenced(lease, orders.prefetch_related("item")),
            fencepost.django.fenced(lease, orders.annotate(items=models.Count("item"))),
            fencepost.sqlalchemy.fenced(session, lease, sa.select(Cart).options(joinedload(Cart.items))),
            fencepost.sqlalchemy.fenced(session, lease, sa.select(Cart).options(selectinload("*"))),
            fencepost.sqlalchemy.fenced(session, lease, sa.select(Item)),
        ):
            with pytest.raises(fencepost.Invalid, match="related rows"), block:
                pass
        for rows in (sa.select(Cart).filter_by(id=42), sa.select(Cart).options(lazyload(Cart.items)).order_by("id")):
            with fencepost.sqlalchemy.fenced(session, lease, rows):
                pass
    shop.execute("DROP TABLE items")


@pytest.fixture
def gifts(shop: Shop) -> Iterator[None]:
    """A table that extends the orders 42 and 43. The order 44 is no gift."""
    shop.unfence()
    shop.execute(
        "INSERT INTO orders (id, total) VALUES (43, 0), (44, 0)",
        "CREATE TABLE gifts (order_id INT PRIMARY KEY)",
        "INSERT INTO gifts VALUES (42), (43)",
        *sql.install_statements(shop.engine.name, "orders"),
        *sql.install_statements(shop.engine.name, "gifts", key=["order_id"]),
    )
    yield
    shop.execute(*sql.removal_statements(shop.engine.name, "gifts"), "DROP TABLE gifts")


@pytest.mark.usefixtures("gifts")
@pytest.mark.parametrize("orm", ["django", "sqlalchemy", "polymorphic"])
def test_the_tables_of_subclasses_are_advanced(shop: Shop, fencepost_store: MemoryStore, orm: str) -> None:
    class Other(DeclarativeBase):
        pass

    class Parent(Other):
        __table__ = Base.metadata.tables["orders"].to_metadata(Other.metadata)
        __mapper_args__ = {"with_polymorphic": "*"} if orm == "polymorphic" else {}

    class Gift(Parent):
        __tablename__ = "gifts"
        order_id: Mapped[int] = mapped_column(sa.ForeignKey("orders.id"), primary_key=True)

    state = django_state()
    link = models.OneToOneField("shop.Order", models.PROTECT, parent_link=True, primary_key=True)
    migrations.CreateModel("Gift", [("order", link)], {"db_table": "gifts"}, ["shop.order"]).state_forwards(
        "shop", state
    )
    with fencepost_store.locks.lock("a") as lease, Session(shop.engine) as session, shop.django():
        for key in (42, 44):
            with (
                fencepost.django.fenced(lease, state.apps.get_model("shop.Order").objects.filter(pk=key))
                if orm == "django"
                else fencepost.sqlalchemy.fenced(session, lease, sa.select(Parent).filter_by(id=key))
            ):
                pass
        assert session.scalars(sa.text("SELECT fence FROM gifts ORDER BY order_id")).all() == [lease.fence, 0]


def assert_fences_and_unfences(shop: Shop, migrate: Callable[[str], None], forwards: str, backwards: str) -> None:
    shop.unfence()
    shop.execute("ALTER TABLE orders DROP COLUMN fence")
    migrate(forwards)
    with pytest.raises((psycopg.Error, pymysql.Error), match="no fence"):
        shop.execute("UPDATE orders SET total = 1")
    migrate(backwards)
    shop.execute("UPDATE orders SET total = 1")


def test_an_alembic_migration(shop: Shop) -> None:
    def migrate(direction: str) -> None:
        with shop.engine.begin() as connection:
            context = MigrationContext.configure(
                connection, opts={"include_object": fencepost.sqlalchemy.include_object}
            )
            run(recipe("Alembic"), op=Operations(context))[direction]()
            assert "fence" not in str(compare_metadata(context, Base.metadata))

    assert_fences_and_unfences(shop, migrate, "upgrade", "downgrade")


def test_create_all_fences_a_declared_table(shop: Shop, fencepost_store: MemoryStore) -> None:
    def add_cart() -> None:
        with (
            shop.engine.connect() as connection,
            fencepost_store.locks.lock("carts/1") as lease,
            fencepost.sqlalchemy.fenced(connection, lease, carts.select()),
        ):
            connection.execute(carts.insert().values(number=2))

    carts = sa.Table("carts", sa.MetaData(), sa.Column("number", sa.Integer, primary_key=True, autoincrement=False))
    carts.create(shop.engine)
    shop.execute("INSERT INTO carts VALUES (1)")
    with pytest.raises(fencepost.Invalid, match="fence_on_create"):
        add_cart()
    carts.drop(shop.engine)
    fencepost.sqlalchemy.fence_on_create(carts, lock="carts/{number}")
    carts.metadata.create_all(shop.engine)
    with pytest.raises((psycopg.Error, pymysql.Error), match="no fence"):
        shop.execute("INSERT INTO carts (number) VALUES (1)")
    with shop.engine.connect() as connection, fencepost.sqlalchemy.bypass(connection):
        connection.execute(carts.insert().values(number=1))
    add_cart()
    carts.metadata.drop_all(shop.engine)
    assert not [name for name in sa.inspect(shop.engine).get_table_names() if "carts" in name]


def test_a_session_can_work_in_the_transaction_of_a_test(shop: Shop, fencepost_store: MemoryStore) -> None:
    with shop.engine.connect() as connection:
        connection.begin()
        with Session(connection, join_transaction_mode="create_savepoint") as session:
            for _ in range(2):
                names = {"Session": lambda _: session, "engine": None, "select": sa.select, "Order": Order}
                run(recipe("SQLAlchemy"), locks=fencepost_store.locks, price=lambda: 1, **names)
            assert session.get_one(Order, 42).total == 2
            with pytest.raises(sa.exc.DBAPIError, match="no fence"):
                session.execute(sa.delete(Order))
    assert shop.total() == 0


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
def test_a_row_can_outlive_a_memory_store(shop: Shop) -> None:
    for blocks in (2, 1):
        with MemoryStore() as store:
            for _ in range(blocks):
                shop.with_dbapi(locks=store.locks, price=lambda: 1)
    assert shop.total() == 3


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
@pytest.mark.quick
def test_an_async_session_keeps_its_objects_usable(shop: Shop, fencepost_store: MemoryStore) -> None:
    async def main() -> None:
        engine = create_async_engine(shop.engine.url.set(drivername="postgresql+asyncpg"), poolclass=sa.NullPool)
        async with (
            AsyncSession(engine, expire_on_commit=False) as session,
            fencepost_store.locks.aio.lock("a") as lease,
        ):
            order = await session.get_one(Order, 42)
            with pytest.raises(fencepost.Invalid, match="a new session"):
                async with fencepost.sqlalchemy.fenced_async(session, lease, sa.select(Order)):
                    pass
            await session.commit()
            shop.execute("SELECT fencepost_bypass_fence()", "UPDATE orders SET total = 5")
            async with fencepost.sqlalchemy.fenced_async(session, lease, sa.select(Order)):
                order.total += 1

    asyncio.run(main())
    assert shop.total() == 6


def test_a_django_migration(shop: Shop) -> None:
    migration = run(recipe("Django migrations"), migrations=migrations)["Migration"]("0002_fence", "shop")

    def migrate(direction: str) -> None:
        with shop.django() as connection, connection.schema_editor() as editor:
            getattr(migration, direction)(django_state(), editor)

    assert_fences_and_unfences(shop, migrate, "apply", "unapply")


def in_session(shop: Shop, lease: fencepost.Lease, is_async: bool, work: Callable[[Session], None]) -> None:
    async def later() -> None:
        engine = create_async_engine(shop.engine.url.set(drivername="postgresql+asyncpg"), poolclass=sa.NullPool)
        async with AsyncSession(engine) as session, fencepost.sqlalchemy.fenced_async(session, lease, sa.select(Order)):
            await session.run_sync(work)

    if is_async:
        return asyncio.run(later())
    with Session(shop.engine) as session, fencepost.sqlalchemy.fenced(session, lease, sa.select(Order)):
        work(session)


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
@pytest.mark.parametrize("way", ["psycopg", "psycopg2", "sqlalchemy", "asyncio", "flush", "django", "create"])
def test_a_swallowed_error_is_no_commit(shop: Shop, fencepost_store: MemoryStore, way: str) -> None:
    def swallow(execute: Callable[[str], object], fail: Callable[[], object] | None = None) -> None:
        execute("UPDATE orders SET total = 1")
        with pytest.raises(Exception, match=r"by zero|duplicate key"):
            fail() if fail else execute("SELECT 1/0")

    def work(session: Session) -> None:
        if way == "flush":
            session.add(Order(id=42, total=0))
        swallow(session.connection().exec_driver_sql, session.flush if way == "flush" else None)

    def write() -> None:
        if way in ("psycopg", "psycopg2"):
            connection = shop.connect() if way == "psycopg" else psycopg2.connect(shop.url)
            with contextlib.closing(connection), sql.fenced(connection, lease, sql.Rows("orders", id=42)) as cursor:
                swallow(cursor.execute)
        elif way in ("django", "create"):
            orders = django_state().apps.get_model("shop.Order").objects
            with shop.django() as connection, fencepost.django.fenced(lease, orders.all()):
                swallow(connection.cursor().execute, None if way == "django" else lambda: orders.create(pk=42, total=0))
        else:
            in_session(shop, lease, way == "asyncio", work)

    with fencepost_store.locks.lock("a") as lease, pytest.raises(fencepost.Invalid, match="nothing is written"):
        write()
    assert shop.total() == 0


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
@pytest.mark.parametrize("way", ["sqlalchemy", "asyncio", "django"])
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_deleted_row_is_stale_after_a_loss(shop: Shop, fencepost_store: MemoryStore, way: str, is_lost: bool) -> None:
    def change(order: Any) -> Any:
        if is_lost:
            fencepost_store.end_lease("a")
        shop.execute("SELECT fencepost_bypass_fence()", "DELETE FROM orders")
        order.total += 1
        return order

    def write() -> None:
        if way != "django":
            return in_session(shop, lease, way == "asyncio", lambda session: change(session.get(Order, 42)))
        orders = django_state().apps.get_model("shop.Order").objects
        with shop.django(), fencepost.django.fenced(lease, orders.all()):
            change(orders.get()).save(update_fields=["total"])

    expected = fencepost.Stale if is_lost else (StaleDataError, django.db.DatabaseError)
    with pytest.raises(expected), fencepost_store.locks.lock("a") as lease:
        write()


@pytest.mark.quick
def test_an_engine_is_refused_with_the_cure() -> None:
    engine: Any = sa.create_engine("sqlite://")
    with pytest.raises(fencepost.Invalid, match="Alembic's `op`"):
        fencepost.sqlalchemy.fence_table(engine, "orders")
    with pytest.raises(fencepost.Invalid, match="pass a Session"):
        fencepost.sqlalchemy.transaction_lock(engine, "a")
