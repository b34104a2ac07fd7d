"""Seeded sequences of calls in one transaction. After its commit, exactly the acknowledged work must be there."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import math
import os
import random
import sys
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import anyio
import django.db
import psycopg
import pytest
import sqlalchemy as sa
from once_callers import ASYNC, BLOCKING, DATABASE_ERRORS, AsyncCaller, Caller, Rollback, transact
from sqlalchemy.util import await_only, greenlet_spawn
from test_database_cases import Thrown
from test_database_cases import bank as bank

import fencepost
from fencepost import sql
from fencepost._runtime.tasks import with_grace

SEED = int(os.environ.get("FENCEPOST_SEED", "0"))
SEQUENCES = 6
STEPS = 25
KEYS = "sequence_keys"
TABLES = f"""
    CREATE TABLE written (entry int);
    CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE division_by_zero; END';
    CREATE TRIGGER refuse BEFORE UPDATE ON {KEYS} FOR EACH ROW WHEN (NEW.key ~ 'unstorable') EXECUTE FUNCTION refuse()
"""


@pytest.fixture(scope="module")
def observer(bank: str) -> Iterator[Any]:
    """A connection without a transaction. Another one is working on the key "busy"."""
    with psycopg.connect(bank, autocommit=True) as connection, psycopg.connect(bank) as busy:
        sql.create_once_table(connection, KEYS)
        connection.execute(TABLES)
        sql.transaction_once(busy, "busy", int, table=KEYS)
        yield connection


@pytest.mark.parametrize("library", [*BLOCKING, *ASYNC])
def test_a_transaction_commits_exactly_the_acknowledged_work(
    bank: str, observer: Any, library: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fencepost._sql.once_steps._STATEMENT_SECONDS", 60, raising=False)  # for a busy machine
    for seed in range(SEED, SEED + SEQUENCES):
        print(f"FENCEPOST_SEED={seed}")
        observer.execute(f"DELETE FROM written; DELETE FROM {KEYS}")
        sequence = Sequence(seed, library)
        try:
            transact(bank, library, sequence.play)
            assert not (sequence.is_dropped and "+" in library), "SQLAlchemy has accepted the commit"
        except sa.exc.PendingRollbackError:
            assert sequence.is_dropped
        found = observer.execute(f"SELECT key FROM {KEYS} UNION ALL SELECT CAST(entry AS text) FROM written")
        assert sorted(each for (each,) in found) == sorted(sequence.acknowledged)


class Sequence:
    """Takes random steps, and keeps a list of the entries and keys that must be in the transaction."""

    caller: Caller

    def __init__(self, seed: int, library: str) -> None:
        self.name = f"{seed} {library}"
        """A part of each key, since the session of a dropped connection can hold its keys for a little longer."""
        self.random = random.Random(self.name)
        self.library = library
        self.numbers = itertools.count()
        self.acknowledged: list[str] = []
        self.working: list[str] = []
        self.is_cancelling = False
        # SQLAlchemy and psycopg can drop a connection if a statement of the user's is cancelled, which ends a sequence.
        self.shields_statements = library != "asyncpg" and self.random.random() < 0.7
        self.may_be_dropped = self.is_dropped = False

    def play(self, caller: Caller) -> None:
        self.caller = caller
        try:
            self.write()
            for _ in range(STEPS):
                self.step()
        except Dropped:
            self.acknowledged.clear()
            return
        if self.random.random() < 0.1:
            self.abort()
            self.acknowledged.clear()
            if "pg8000" in self.library:  # it refuses to send the COMMIT
                raise Rollback

    def step(self) -> None:
        steps = [self.write, self.refused]
        if len(self.working) < 3:
            steps += [self.succeed, self.succeed, self.fail, self.savepoint]
            steps += [self.cancelled] * 4 * (self.library in ASYNC and not self.is_cancelling)
        step = self.random.choice(steps)
        print("  " * len(self.working) + step.__name__)
        step()

    def some_steps(self) -> None:
        for _ in range(self.random.randrange(3)):
            self.step()

    def execute(self, statement: str) -> Any:
        if self.is_cancelling and self.shields_statements:
            return await_only(with_grace(greenlet_spawn(self.caller.execute, statement), math.inf))
        try:
            return self.caller.execute(statement)
        except asyncio.CancelledError:
            self.may_be_dropped = self.library != "asyncpg"
            raise

    def write(self) -> None:
        entry = next(self.numbers)
        self.execute(f"INSERT INTO written VALUES ({entry})")
        self.acknowledged.append(str(entry))

    def abort(self) -> None:
        """Lets a statement fail. No call may revive the transaction."""
        with pytest.raises(DATABASE_ERRORS, match="division by zero"):
            self.execute("SELECT 1 / 0")
        with pytest.raises(DATABASE_ERRORS, match="is aborted"):
            self.caller.once("in vain", pytest.fail, table=KEYS)
        with pytest.raises(DATABASE_ERRORS, match="is aborted"):
            self.execute("SELECT 1")

    def call(self, end: Callable[[], object], kind: str = "key", once: Callable[..., Any] | None = None) -> None:
        key = f"{kind} {next(self.numbers)} of {self.name}"

        def work() -> str:
            self.working.append(key)
            try:
                self.write()
                self.some_steps()
                end()
            finally:
                self.working.pop()
            return key

        with self.undone_by_errors():
            assert (once or self.caller.once)(key, work, payload=1, table=KEYS) == key
            self.acknowledged.append(key)

    def succeed(self) -> None:
        self.call(int)

    def fail(self) -> None:
        ways: list[tuple[Callable[[], object], str, Any, str | None]] = [
            (throw, "key", Thrown, None),
            (functools.partial(self.execute, "SELECT 1 / 0"), "key", DATABASE_ERRORS, "division by zero"),
            (self.abort, "key", fencepost.Invalid, "caught a database error"),
            (int, "unstorable", DATABASE_ERRORS, "division_by_zero"),
        ]
        end, kind, error, words = self.random.choice(ways)
        with pytest.raises(error, match=words):
            self.call(end, kind)

    def refused(self) -> None:
        once = functools.partial(self.caller.once, work=pytest.fail, table=KEYS)
        done = [each for each in self.acknowledged if each.startswith("key")]
        way = self.random.choice(["busy", "no table", *["repeated", "payload"] * bool(done), *self.working[-1:]])
        if way == "repeated":
            assert once(done[-1], payload=1) == done[-1]
        elif way == "payload":
            with pytest.raises(fencepost.Invalid, match="another payload"):
                once(done[-1], payload=2)
        elif way == "no table":
            with pytest.raises(fencepost.Invalid, match="does not exist"):
                once("k", table="missing")
        elif way == "busy":
            wait = self.random.choice([0, 0.005])
            with pytest.raises(fencepost.Busy):
                once("busy", wait=0 if self.is_cancelling and "+" in self.library else wait)
        else:
            with pytest.raises(fencepost.Invalid, match="inside its own work"):
                once(way)

    def savepoint(self) -> None:
        """A savepoint of the user's. The libraries' own don't survive a cancellation at each `await`."""
        ends: list[Callable[[], object]] = [int, throw, self.abort]
        end = self.random.choice(ends)
        savepoint = self.by_hand if self.is_cancelling or self.random.random() < 0.5 else self.of_library
        with contextlib.suppress(Thrown), self.undone_by_errors(), savepoint():
            if self.library.startswith("async session"):
                self.write()  # it sends the user's SAVEPOINT, whose cancellation in a call would drop the connection
            self.some_steps()
            end()
            if end == self.abort:
                raise Thrown

    @contextlib.contextmanager
    def by_hand(self) -> Iterator[None]:
        name = f"own_{next(self.numbers)}"
        self.execute(f"SAVEPOINT {name}")
        try:
            yield
        except Thrown:
            self.execute(f"ROLLBACK TO {name}")
            raise
        if self.random.random() < 0.5:
            self.execute(f"RELEASE {name}")

    def of_library(self) -> Any:
        given = self.caller.given
        if self.library == "django":
            return django.db.transaction.atomic()
        if self.library in ("psycopg2", "pipeline"):
            return self.by_hand()
        block = given.begin_nested() if "+" in self.library else given.transaction()
        return entered(block) if self.library in ASYNC else block

    def cancelled(self) -> None:
        """A call that is cancelled when the event loop schedules its n-th callback, unless it has ended by then."""
        caller = self.caller
        assert isinstance(caller, AsyncCaller)
        ways = [in_task, in_scope, *[with_timeout] * (sys.version_info >= (3, 11))]
        cancelling, callbacks = self.random.choice(ways), int(self.random.expovariate(1 / 25))
        trigger = functools.partial(after_callbacks, callbacks, is_early=self.random.random() < 0.5)

        def once(*arguments: Any, **options: Any) -> Any:
            return await_only(cancelling(lambda: caller.once_async(*arguments, **options), trigger))

        ends: list[Callable[[], object]] = [int, lambda: await_only(asyncio.sleep(0))]
        self.is_cancelling = True
        with contextlib.suppress(Cancelled):
            self.call(self.random.choice(ends), once=once)
        self.is_cancelling = False
        if self.may_be_dropped:
            try:
                self.execute("SELECT 1")
            except (sa.exc.PendingRollbackError, psycopg.OperationalError) as error:
                self.is_dropped = True
                raise Dropped from error
            self.may_be_dropped = False

    @contextlib.contextmanager
    def undone_by_errors(self) -> Iterator[None]:
        count = len(self.acknowledged)
        try:
            yield
        except BaseException:
            del self.acknowledged[count:]
            raise


class Cancelled(Exception):
    pass


class Dropped(Exception):
    pass


Call = Callable[[], Awaitable[Any]]
Trigger = Callable[[Callable[[], object]], "contextlib.AbstractContextManager[None]"]


async def in_task(call: Call, trigger: Trigger) -> Any:
    task = asyncio.ensure_future(call())
    with trigger(task.cancel):
        await asyncio.wait([task])
    if task.cancelled():
        raise Cancelled
    return task.result()


async def in_scope(call: Call, trigger: Trigger) -> Any:
    """AnyIO also cancels each later `await`."""
    with anyio.CancelScope() as scope, trigger(scope.cancel):
        return await call()
    raise Cancelled


async def with_timeout(call: Call, trigger: Trigger) -> Any:
    try:
        async with asyncio.timeout(None) as timeout:  # type: ignore[attr-defined]
            with trigger(lambda: timeout.reschedule(0)):
                return await call()
    except TimeoutError as error:
        raise Cancelled from error


@contextlib.contextmanager
def after_callbacks(count: int, cancel: Callable[[], object], *, is_early: bool) -> Iterator[None]:
    """Every `await` ends with a callback, so this reaches each of them, just before its end or just after."""
    loop = asyncio.get_running_loop()
    call_soon, counts, handles = loop.call_soon, itertools.count(), []

    def counting(*arguments: Any, **options: Any) -> Any:
        is_due = next(counts) == count
        if is_due and is_early:
            handles.append(call_soon(cancel))
        handle = call_soon(*arguments, **options)
        if is_due and not is_early:
            handles.append(call_soon(cancel))
        return handle

    vars(loop)["call_soon"] = counting
    try:
        yield
    finally:
        del vars(loop)["call_soon"]
        for handle in handles:
            handle.cancel()


@contextlib.contextmanager
def entered(block: Any) -> Iterator[None]:
    await_only(block.__aenter__())
    try:
        yield
    except (Thrown, Dropped):
        await_only(block.__aexit__(*sys.exc_info()))
        raise
    await_only(block.__aexit__(None, None, None))


def throw() -> None:
    raise Thrown
