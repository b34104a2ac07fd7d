"""The table "How work ends" of docs/reference/primitives.md, for threads and for asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, NoReturn

import pytest
from conftest import until
from test_schedules import DAILY

import fencepost
from fencepost.testing import MemoryStore

pytestmark = pytest.mark.quick

FORMS = ["lock", "once", "job", "leader"]
LOCK = "once/a"  # the lock of the key `a`; the other forms use the same name


class Interrupt(BaseException):
    """Stands for `KeyboardInterrupt`, which would also end pytest."""


RAISED = {"fails": OSError, "is interrupted": Interrupt}
ENDINGS = ["returns", *RAISED, "loses its lease", "meets close"]


def throw(error: Exception) -> NoReturn:
    raise error


def call(locks: Any, form: str, work: Callable[[], object]) -> Any:
    if form == "lock":
        return locks.exclusive(LOCK)(work)()
    if form == "job":
        return locks.on_schedule(DAILY, LOCK, time_zone="UTC", attempts=2, retry_pause=0)(work)()
    if form == "leader":
        return locks.lead(LOCK, lambda _: work(), on_error=throw)
    return locks.once("a", work, shield=True) if form == "shielded" else locks.once("a", work)


def runs_again(store: MemoryStore, form: str) -> bool:
    until(lambda: not store.locks.state(LOCK).holders)
    runs: list[int] = []
    call(store.locks, form.replace("shielded", "once"), lambda: runs.append(1))
    return bool(runs)


def expected(form: str, ending: str, *, can_be_stopped: bool) -> tuple[type[BaseException] | None, bool]:
    """What the caller gets, and whether the next call does the work again."""
    if ending == "returns":
        return None, form in ("lock", "leader")
    if ending == "loses its caller":
        return asyncio.CancelledError, form not in ("once", "shielded")
    if ending == "loses its lease" and form in ("once", "shielded"):
        return None, False
    if ending == "meets close" and form == "once" and not can_be_stopped:
        return None, False  # the memory store has no connection to close; the last test has one
    return RAISED.get(ending, fencepost.Lost), True


def raised_by(function: Callable[[], object]) -> type[BaseException] | None:
    try:
        function()
    except (fencepost.Error, OSError, Interrupt, asyncio.CancelledError) as error:
        return type(error)
    return None


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("ending", ENDINGS)
def test_work_in_a_thread(fencepost_store: MemoryStore, form: str, ending: str) -> None:
    locks = fencepost.open("memory:endings")

    def work() -> None:
        if ending in RAISED:
            raise RAISED[ending]
        if ending == "loses its lease":
            fencepost_store.end_lease(LOCK)
        if ending == "meets close":
            locks.close()

    raised = raised_by(lambda: call(locks, form, work))
    assert (raised, runs_again(fencepost_store, form)) == expected(form, ending, can_be_stopped=False)


@pytest.mark.parametrize("form", [*FORMS, "shielded"])
@pytest.mark.parametrize("ending", [*ENDINGS, "loses its caller"])
def test_work_in_a_task(fencepost_store: MemoryStore, form: str, ending: str) -> None:
    locks = fencepost.open("memory:endings").aio
    held_at_the_end = []

    async def main() -> None:
        begun = asyncio.Event()
        may_end = asyncio.Event()

        async def work() -> None:
            begun.set()
            try:
                await may_end.wait()
            finally:
                await asyncio.sleep(0.005)  # the work needs time to stop
                held_at_the_end.append(bool(fencepost_store.locks.state(LOCK).holders))
            if ending in RAISED:
                raise RAISED[ending]

        async with locks:
            caller = asyncio.create_task(call(locks, form, work))
            await begun.wait()
            if ending == "loses its caller":
                caller.cancel()
            if ending == "loses its lease":
                fencepost_store.end_lease(LOCK)
            if ending == "meets close":
                await locks.close(stop_timeout=0)
            if ending in ("returns", *RAISED) or form in ("once", "shielded"):
                may_end.set()  # other work must be cancelled
            await caller

    raised = raised_by(lambda: asyncio.run(main()))
    assert (raised, runs_again(fencepost_store, form)) == expected(form, ending, can_be_stopped=True)
    if ending != "meets close":
        assert held_at_the_end == [ending != "loses its lease"]


@pytest.mark.timed
def test_work_that_outlasts_the_close_is_still_stored(redis_url: str, namespace: str) -> None:
    locks, other = (fencepost.open(redis_url, namespace=namespace) for _ in range(2))
    locks.once("a", lambda: asyncio.run(locks.aio.close(stop_timeout=0)) or "first")
    assert other.once("a", lambda: "second") == "first"
