"""Ordinary programs have the same outcome with and without our calls, but for the intended `DIFFERENCES`.

A program gets a `Host`, whose `run` does a piece of work in a transaction: first without Fencepost, and then with each
call. Programs are written in blocking style, and run in a greenlet where the library is for asyncio.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import dataclasses
import decimal
import json
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from datetime import datetime, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import psycopg
import pytest
import sqlalchemy as sa
from django.core import serializers
from django.db import migrations, models, transaction
from django.db.migrations.state import ProjectState
from django.db.models import signals
from django.utils import timezone as django_timezone
from program_hosts import CALLS, LIBRARIES, Host, outcome_of
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship, with_loader_criteria
from test_database_cases import Thrown
from test_database_cases import bank as bank
from test_once_cases import other as other
from test_work_endings import throw

from fencepost.testing import MemoryStore

Program = Callable[[Host], object]
PROGRAMS: list[tuple[Program, str]] = []

BERLIN = datetime(2026, 7, 1, 12, tzinfo=ZoneInfo("Europe/Berlin"))
# Each is listed under "What a call changes" in docs/reference/primitives.md. "async once" overrides "once".
DIFFERENCES: dict[str, dict[str, object]] = {
    "returns_a_tuple": {"once": [1, 2], "transaction_once": [1, 2]},
    "returns_a_time_in_a_zone": {"once": (BERLIN, "UTC+02:00"), "transaction_once": (BERLIN, "UTC+02:00")},
    "sets_a_context_variable": {"async once": "caller"},
    "asks_for_its_task": {"async once": False},
    "watches_transactions": {
        "transaction_once": ["after_begin", "savepoint", "transaction"],
        "fenced": ["after_begin", "transaction"] * 2,
    },
    # Since Python 3.11, `contextlib.contextmanager` assigns to each exception that passes through it.
    "raises_a_frozen_exception": dict.fromkeys(
        ["exclusive", "once", "transaction_once", "fenced"], sys.version_info < (3, 11)
    ),
    "counts_flushes": {"transaction_once": 2, "transaction_lock": 2},
}


def program(*libraries: str) -> Callable[[Program], Program]:
    """Adds a program to the table, for all libraries unless it names some."""

    def add(function: Program) -> Program:
        PROGRAMS.extend((function, library) for library in libraries or LIBRARIES)
        return function

    return add


def fail() -> None:
    raise Thrown


# Any library

ONE_OF_EACH_KIND = ("psycopg", "async sqlalchemy")


@program()
def returns_a_row(host: Host) -> object:
    columns = [f"'{UUID(int=7)}'::uuid", "1.50", "date '2026-07-01'", "time '12:00'", "timestamp '2026-07-01 12:00'"]
    columns += ["timestamptz '2026-07-01 12:00+02'", "timetz '12:00+02'", "ARRAY[1.0, 2]", "NULL", "'text'"]
    row = host.run(lambda: {each: host.value(f"SELECT {each}") for each in columns})
    return row, json.dumps(row, default=str)


@program(*ONE_OF_EACH_KIND)
def returns_a_tuple(host: Host) -> object:
    return host.run(lambda: (1, 2))


@program(*ONE_OF_EACH_KIND)
def returns_a_time_in_a_zone(host: Host) -> object:
    time = host.run(lambda: BERLIN)
    return time.astimezone(timezone.utc), str(time.tzinfo)


@dataclasses.dataclass
class Declined(Exception):
    reason: str


@program()
def raises(host: Host) -> object:
    def work(error: BaseException) -> None:
        host.execute("INSERT INTO authors (name) VALUES ('failed')")
        raise error from cause

    def caught(error: BaseException) -> object:
        with pytest.raises(type(error)) as raised:
            host.run(lambda: work(error))
        innermost = traceback.extract_tb(raised.tb)[-1].name
        return raised.value is error, error.args, error.__cause__ is cause, error.__context__, innermost

    cause = OSError("no funds")
    errors: list[BaseException] = [Declined("no"), KeyError("a"), TimeoutError()]
    if sys.version_info >= (3, 11):  # before that, a task replaces it with a copy
        errors.append(asyncio.CancelledError("b"))
    return list(map(caught, errors))


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    pass


@program("django")
def raises_a_frozen_exception(host: Host) -> object:
    with pytest.raises((Frozen, dataclasses.FrozenInstanceError)) as raised:
        host.run(lambda: throw(Frozen()))
    return raised.type is Frozen


@program("psycopg")
def meets_the_end_of_an_iterator(host: Host) -> object:
    with pytest.raises(StopIteration) as raised:
        host.run(iter([]).__next__)
    return raised.value.__cause__, raised.value.__context__


@program(*ONE_OF_EACH_KIND)
def exits(host: Host) -> object:
    with pytest.raises(SystemExit) as raised:
        host.run(lambda: sys.exit(3))
    return raised.value.code


@program()
def breaks_a_constraint(host: Host) -> object:
    with pytest.raises(Exception, match="not-null") as raised:
        host.run(lambda: host.execute("INSERT INTO authors (name) VALUES (NULL)"))
    return raised.type, host.run(lambda: host.value("SELECT 1"))


@program()
def rolls_a_savepoint_back(host: Host) -> object:
    def work() -> None:
        host.execute("INSERT INTO authors (name) VALUES ('kept')")
        with contextlib.suppress(Exception), host.savepoint():
            host.execute("INSERT INTO authors (name) VALUES ('dropped'), (NULL)")

    return host.run(work)


@program()
def changes_a_setting(host: Host) -> object:
    names = ["application_name", "lock_timeout", "statement_timeout", "search_path", "transaction_isolation"]
    seen = []

    def note() -> None:
        seen.append([host.value(f"SELECT current_setting('{name}')") for name in names])

    def work() -> None:
        host.execute("SET LOCAL application_name = 'work'")
        note()

    host.execute("SET lock_timeout = '77s'")
    host.run(work, then=note)
    host.run(note)
    return seen


user = contextvars.ContextVar("user", default="nobody")


@program(*ONE_OF_EACH_KIND)
def reads_its_context(host: Host) -> object:
    def work() -> object:
        return [user.get(), str(Decimal(1) / 3), threading.current_thread().name, sys.exc_info()[0]]

    user.set("caller")
    with decimal.localcontext(decimal.Context(prec=3)):
        return host.run(work)


@program(*ONE_OF_EACH_KIND)
def sets_a_context_variable(host: Host) -> object:
    user.set("caller")
    host.run(lambda: bool(user.set("work")))
    return user.get()


@program("async sqlalchemy")
def asks_for_its_task(host: Host) -> object:
    caller = asyncio.current_task()
    return host.run(lambda: asyncio.current_task() is caller)


@program("async sqlalchemy")
def has_timeouts_and_tasks(host: Host) -> object:
    async def work() -> object:
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(asyncio.Event().wait(), 0.001)
        background.append(asyncio.create_task(after_call.wait()))
        return await asyncio.gather(asyncio.sleep(0, 1), asyncio.to_thread(int, "2"))

    background: list[asyncio.Task[Any]] = []
    after_call = asyncio.Event()
    result = host.run(lambda: host.wait(work()))
    after_call.set()
    return result, host.wait(background[0])


@program(*ONE_OF_EACH_KIND)
def handles_signals(host: Host) -> object:
    def work() -> object:
        signal.raise_signal(signal.SIGUSR1)
        handlers = [signal.getsignal(each) for each in (signal.SIGTERM, signal.SIGPIPE, signal.SIGCHLD)]
        return [len(heard), repr(handlers), sorted(signal.pthread_sigmask(signal.SIG_BLOCK, []))]

    heard: list[int] = []
    before = signal.signal(signal.SIGUSR1, lambda number, _: heard.append(number))
    try:
        return host.run(work)
    finally:
        signal.signal(signal.SIGUSR1, before)


@program("psycopg")
def listens_for_notices(host: Host) -> object:
    def work() -> None:
        host.execute("DO $$ BEGIN RAISE NOTICE 'working'; END $$")
        host.execute("NOTIFY orders, 'placed'")

    heard: list[str] = []
    host.given.add_notice_handler(lambda notice: heard.append(notice.message_primary))
    host.given.add_notify_handler(lambda notification: heard.append(notification.payload))
    host.execute("LISTEN orders")
    host.run(work, then=lambda: heard.append("before the commit"))
    return heard


@program("psycopg")
def has_a_row_factory(host: Host) -> object:
    host.given.row_factory = psycopg.rows.dict_row
    return host.run(lambda: host.given.execute("SELECT 1.5 AS price").fetchall())


# SQLAlchemy

SQLALCHEMY = ("sqlalchemy", "async sqlalchemy")
ENDS = ("before_commit", "after_commit", "after_rollback", "after_soft_rollback")


class Base(DeclarativeBase):
    pass


class Author(Base):
    __tablename__ = "authors"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    books: Mapped[list[Book]] = relationship(cascade="all, delete-orphan", order_by="Book.id")


class Book(Base):
    __tablename__ = "books"
    id: Mapped[int] = mapped_column(primary_key=True)
    author_id: Mapped[int] = mapped_column(sa.ForeignKey("authors.id"))
    title: Mapped[str]


def hear(host: Host, *events: str) -> list[object]:
    """Returns a list that gets each event of the session, along with what other connections see at that time."""
    heard: list[object] = []
    for event in events:
        sa.event.listen(host.session, event, lambda *_, event=event: heard.append((event, host.committed())))
    return heard


@program(*SQLALCHEMY)
def sends_a_mail_after_the_commit(host: Host) -> object:
    heard = hear(host, *ENDS)
    with pytest.raises(Thrown):  # the request fails after the call, and is retried
        host.run(lambda: host.session.add(Author(name="first")), then=fail)
    host.run(lambda: host.session.add(Author(name="second")))
    return heard


@program(*SQLALCHEMY)
def listens_to_a_savepoint_of_its_own(host: Host) -> object:
    def work() -> None:
        with host.session.begin_nested():
            host.session.add(Author(name="a"))

    heard = hear(host, *ENDS)
    host.run(work)
    return heard


@program(*SQLALCHEMY)
def adds_an_audit_row_before_the_commit(host: Host) -> object:
    sa.event.listen(host.session, "before_commit", lambda session: session.add(Author(name="audit")))
    return host.run(lambda: host.session.add(Author(name="a")))


@program(*SQLALCHEMY)
def chooses_a_tenant_at_the_begin(host: Host) -> object:
    def begin(session: Any, _transaction: object, connection: sa.Connection) -> None:
        connection.exec_driver_sql("SET LOCAL application_name = 'tenant'")
        session.info["mails"] = []

    def work() -> object:
        host.session.info["mails"].append("work")
        return host.value("SELECT current_setting('application_name')")

    def before() -> None:
        host.session.connection()
        host.session.info["mails"].append("before")

    sa.event.listen(host.session, "after_begin", begin)
    return host.run(work, before=before), host.session.info["mails"]


@program(*SQLALCHEMY)
def watches_transactions(host: Host) -> object:
    def end(_: object, ended: Any) -> None:
        heard.append("savepoint" if ended.nested else "transaction")

    heard: list[str] = []
    sa.event.listen(host.session, "after_begin", lambda *_: heard.append("after_begin"))
    sa.event.listen(host.session, "after_transaction_end", end)
    host.run(lambda: host.value("SELECT 1"))
    return heard


@program(*SQLALCHEMY)
def counts_flushes(host: Host) -> object:
    def add() -> None:
        host.session.add(Author(name="a"))

    heard = hear(host, "after_flush")
    host.run(add, before=add)
    return len(heard)


@program(*SQLALCHEMY)
def follows_the_life_of_related_objects(host: Host) -> object:
    def create() -> int:
        host.session.add(author := Author(name="a", books=[Book(title="first"), Book(title="second")]))
        host.session.flush()
        kept.extend([author, *author.books])
        return author.id

    def replace_book() -> None:
        author = host.session.get_one(Author, key)
        del author.books[0]
        author.books.append(Book(title="third"))

    kept: list[object] = []
    heard = hear(host, "pending_to_persistent", "persistent_to_deleted", "deleted_to_detached", "before_flush")
    key = host.run(create)
    host.run(replace_book)
    return heard, [(sa.inspect(each).persistent, sa.inspect(each).detached) for each in kept]


@program(*SQLALCHEMY)
def fails_with_new_objects(host: Host) -> object:
    def work() -> None:
        host.session.add(author)
        host.session.flush()
        raise Thrown

    author = Author(name="a", books=[Book(title="first")])
    heard = hear(host, "before_commit", "after_commit", "persistent_to_transient")
    with pytest.raises(Thrown):
        host.run(work)
    return heard, sa.inspect(author).transient, list(host.session)


@program(*SQLALCHEMY)
def filters_each_query(host: Host) -> object:
    def hide(query: Any) -> None:
        query.statement = query.statement.options(with_loader_criteria(Author, Author.name != "hidden"))

    host.run(lambda: host.session.add_all([Author(name="shown"), Author(name="hidden")]))
    sa.event.listen(host.session, "do_orm_execute", hide)
    return host.run(lambda: list(host.session.scalars(sa.select(Author.name))))


@program(*SQLALCHEMY)
def reads_an_object_after_the_commit(host: Host) -> object:
    author = Author(name="a", books=[Book(title="first")])
    host.session.expire_on_commit = False
    host.run(lambda: host.session.add(author))
    return sa.inspect(author).unloaded, author.name, [book.title for book in author.books]


# Django


def django_models() -> tuple[Any, Any]:
    state = ProjectState()
    author = models.ForeignKey("library.Author", models.CASCADE, related_name="books")
    tables = {"Author": [("name", models.TextField())], "Book": [("title", models.TextField()), ("author", author)]}
    for name, fields in tables.items():
        columns = [("id", models.AutoField(primary_key=True)), *fields]
        migrations.CreateModel(name, columns, {"db_table": f"{name.lower()}s"}).state_forwards("library", state)
    return state.apps.get_model("library.Author"), state.apps.get_model("library.Book")


DjangoAuthor, DjangoBook = django_models()


@program("django")
def queues_tasks_on_commit(host: Host) -> object:
    def queue(name: str) -> None:
        transaction.on_commit(lambda: heard.append((name, host.committed(), host.given.in_atomic_block)))

    def work() -> None:
        DjangoAuthor.objects.create(name="a")
        queue("work")
        with contextlib.suppress(Thrown), transaction.atomic():
            queue("rolled back")
            raise Thrown

    heard: list[object] = []
    with pytest.raises(Thrown):
        host.run(work, then=fail)
    host.run(work, before=lambda: queue("before"), then=lambda: queue("then"))
    return heard


@program("django")
def has_a_hook_that_fails(host: Host) -> object:
    def work() -> None:
        DjangoAuthor.objects.create(name="a")
        transaction.on_commit(fail)

    with pytest.raises(Thrown):
        host.run(work)
    return None


@program("django")
def receives_signals_of_a_cascade(host: Host) -> object:
    def receive(signal: object, sender: type, **_: object) -> None:
        heard.append((sent.index(signal), sender.__name__, host.committed()))
        transaction.on_commit(lambda: heard.append(host.committed()))

    def create() -> Any:
        return DjangoAuthor.objects.create(name="a").books.create(title="first").author_id

    heard: list[object] = []
    sent = [signals.pre_save, signals.post_save, signals.pre_delete, signals.post_delete]
    with contextlib.ExitStack() as ends:
        for each in sent:
            each.connect(receive)
            ends.callback(each.disconnect, receive)
        key = host.run(create)
        return heard, host.run(lambda: DjangoAuthor.objects.get(pk=key).delete()[1])


@program("django")
def serializes_its_rows(host: Host) -> object:
    def work() -> object:
        author = DjangoAuthor.objects.get_or_create(name="a")[0]
        author.books.create(title="first")
        books = DjangoBook.objects.select_for_update().values("title", "author__name")
        zone = django_timezone.get_current_timezone_name()
        return [serializers.serialize("python", [author]), list(books), zone]

    with django_timezone.override("Asia/Seoul"):
        return host.run(work)


@pytest.fixture
def tables(other: Any) -> Iterator[Any]:
    other.execute("CREATE TABLE authors (id serial PRIMARY KEY, name text NOT NULL)")
    other.execute("CREATE TABLE books (id serial PRIMARY KEY, author_id int REFERENCES authors, title text)")
    yield other
    other.execute("DROP TABLE books, authors")


@pytest.mark.parametrize(("program", "library"), PROGRAMS, ids=lambda each: getattr(each, "__name__", each))
def test_a_call_changes_no_outcome(
    bank: str, tables: Any, fencepost_store: MemoryStore, program: Program, library: str
) -> None:
    def outcome(call: str | None) -> tuple[object, str]:
        return outcome_of(program, bank, library, call, fencepost_store.locks, tables)

    result, rows = outcome(None)
    differences = DIFFERENCES.get(program.__name__, {})
    calls = [call for call in CALLS if (library, call) != ("asyncpg", "fenced")]
    expected = {call: differences.get(call, result) for call in calls}
    if library.startswith("async"):
        expected = {call: differences.get(f"async {call}", each) for call, each in expected.items()}
    assert {call: outcome(call) for call in calls} == {call: (each, rows) for call, each in expected.items()}


@pytest.mark.parametrize("library", SQLALCHEMY)
def test_a_session_hears_of_failed_work_as_of_a_rollback_and_nothing_of_a_retry(
    bank: str, tables: Any, fencepost_store: MemoryStore, library: str
) -> None:
    def catch_and_retry(host: Host) -> object:
        def work(name: str) -> None:
            host.session.add(Author(name=name))
            host.session.flush()
            if name == "failed":
                raise Thrown

        heard = hear(host, *ENDS)
        with host.transaction():
            with pytest.raises(Thrown):
                host.transaction_once("k", lambda: work("failed"))
            assert not list(host.session)
            host.transaction_once("k", lambda: work("done"))
            host.transaction_once("k", pytest.fail)
        return heard

    heard, _ = outcome_of(catch_and_retry, bank, library, None, fencepost_store.locks, tables)
    assert heard == [
        ("after_rollback", ""),
        ("after_soft_rollback", ""),
        ("before_commit", ""),
        ("after_commit", "done"),
    ]
