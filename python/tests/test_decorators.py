"""Names, leases and types of decorated functions. mypy checks each `assert_type`."""

from __future__ import annotations

import asyncio
from datetime import date
from functools import partial
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import pytest
from test_schedules import DAILY
from typing_extensions import assert_type

import fencepost
from fencepost._locking.decorators import OncePer
from fencepost.testing import MemoryStore


@pytest.mark.parametrize(
    "naming",
    [
        {"name_from": "{kind}/{user.id}"},
        {"name_from": lambda user: f"digest/{user.id}"},
    ],
)
def test_the_name_comes_from_the_arguments(redis_locks: fencepost.Locks, naming: dict[str, Any]) -> None:
    def digest(user: Any, kind: str = "digest") -> str:
        return fencepost.current_lease().name

    async def later(user: Any, kind: str = "digest") -> str:
        return fencepost.current_lease().name

    ann, bob, eve = (SimpleNamespace(id=number) for number in range(3))
    hourly = redis_locks.once_per("1h", **naming)
    assert [hourly(digest)(user) for user in (ann, bob, ann)] == ["digest/0", "digest/1", None]
    assert [asyncio.run(hourly(later)(user)) for user in (eve, eve)] == ["digest/2", None]
    assert redis_locks.exclusive(**naming)(digest)(user=bob) == "digest/1"
    assert asyncio.run(redis_locks.exclusive(**naming)(later)(bob)) == "digest/1"
    with pytest.raises(fencepost.Invalid, match="no function"):
        fencepost.current_lease()


@pytest.mark.quick
def test_a_name_that_would_skip_other_arguments_is_refused_with_the_lines_to_write(
    fencepost_store: MemoryStore,
) -> None:
    def digest(user: Any) -> str:
        return fencepost.current_lease().name

    locks = fencepost_store.locks
    own = f"{__name__}.{digest.__qualname__}"
    jobs: list[Any] = [partial(each.once_per, "1h") for each in (locks, locks.aio)]
    jobs += [partial(each.on_schedule, "0 3 * * *") for each in (locks, locks.aio)]
    for job in jobs:
        with pytest.raises(fencepost.Invalid, match=f'`name_from="{own}/{{user}}"`.*`name="{own}"`'):
            job()(digest)
        job("all users")(digest)
    for decorator in [*jobs, locks.exclusive]:
        with pytest.raises(fencepost.Invalid, match=r'name_from="a/{user.id}".*name_from="a/{{user.id}}"'):
            decorator("a/{user.id}")(digest)

    assert locks.exclusive(name_from="a/{{user.id}}")(digest)("ann") == "a/{user.id}"
    assert locks.exclusive("{shop}:digest")(digest)("ann") == "{shop}:digest"
    assert locks.exclusive()(digest)("ann") == own

    class Report:
        @locks.once_per("1h")
        def send(self) -> str:
            return "sent"

    assert Report().send() == "sent"


@pytest.mark.quick
@pytest.mark.parametrize("kind", ["once_per", "on_schedule"])
def test_an_unnamed_job_does_not_skip_one_object_for_another(fencepost_store: MemoryStore, kind: str) -> None:
    def job(*name: str) -> OncePer:
        locks = fencepost_store.locks
        return locks.once_per("1d", *name) if kind == "once_per" else locks.on_schedule(DAILY, *name)

    class User:
        def __init__(self, id: int = 0) -> None:
            self.id = id

        @job()
        def digest(self) -> str:
            self.id += 100
            return "sent"

        @job()
        async def later(self) -> str:
            return "sent"

        @classmethod
        @job()
        def report(cls) -> str:
            return "sent"

        @job()
        def remind(self) -> str:
            return "sent"

        @job("all users")
        def named(self) -> str:
            return "sent"

    class Admin(User):
        pass

    def of_tenant(tenant: str) -> Any:
        @job()
        def clean() -> str:
            return "sent" * bool(tenant)

        return clean

    own = f"{__name__}.{User.__qualname__}"
    ann = User(1)
    calls: list[tuple[Any, Any, str]] = [
        (lambda: User(1).digest(), User(2).digest, f'name_from="{own}.digest/{{self.id}}"`.*`name="{own}.digest"'),
        (lambda: asyncio.run(ann.later()), lambda: asyncio.run(Admin(1).later()), "__class__.__name__"),
        (lambda: User.remind(self=ann), lambda: User.remind(self=User(2)), "self.id"),
        (User.report, Admin.report, "{cls.__name__}"),
        (lambda: of_tenant("a")(), of_tenant("b"), 'clean/{tenant}"'),
    ]
    for first, other, advice in calls:
        assert [first(), first()] == ["sent", None], "one object, or one that is built anew, needs no name"
        for _ in range(2):
            with pytest.raises(fencepost.Invalid, match=advice):
                other()
    assert [User(1).named(), User(2).named()] == ["sent", None]
    fencepost_store.advance("1d")
    assert User(3).digest() == "sent", "a call that is due skips nobody"


@pytest.mark.quick
def test_an_object_that_is_rebuilt_with_its_own_connection_is_skipped(fencepost_store: MemoryStore) -> None:
    class Cleaner:
        def __init__(self, tenant: str) -> None:
            self.tenant, self.connection = tenant, object()

        @fencepost_store.locks.once_per("1d")
        def clean(self) -> str:
            return "cleaned"

    assert Cleaner("a").clean() == "cleaned"
    with pytest.warns(fencepost.LockWarning, match='if one run is enough, pass `name=".*Cleaner.clean"`'):
        assert Cleaner("a").clean() is None
    with pytest.raises(fencepost.Invalid, match="name_from"):
        Cleaner("b").clean()


def test_a_wrong_decorator_fails_where_it_is_written(redis_locks: fencepost.Locks) -> None:
    with pytest.raises(fencepost.Invalid, match="no time span"):
        redis_locks.once_per("1 hour")
    with pytest.raises(fencepost.Invalid, match="parentheses"):
        redis_locks.once_per(print)  # type: ignore[arg-type]
    with pytest.raises(fencepost.Invalid, match="name_from"):
        redis_locks.exclusive(name=lambda: "a")  # type: ignore[arg-type]
    for template in ("{oder}", "{}", "{order"):
        with pytest.raises(fencepost.Invalid):
            redis_locks.exclusive(name_from=template)(lambda order: None)


@pytest.mark.parametrize(
    "order", [object(), [object()], [].append, {"a", "b"}, SimpleNamespace(tags={"a", "b"}), KeyError(object())]
)
def test_a_name_that_differs_in_each_process_is_refused(redis_locks: fencepost.Locks, order: object) -> None:
    with pytest.raises(fencepost.Invalid, match="another lock"):
        redis_locks.exclusive(name_from="{order}")(lambda order: None)(order)


def test_a_template_takes_values_with_a_text_of_their_own(redis_locks: fencepost.Locks) -> None:
    name_for = redis_locks.exclusive(name_from="{value}")(lambda value: fencepost.current_lease().name)
    for value in (None, True, 1.5, b"a", repr(object()), UUID(int=7), date(2020, 1, 2), (1, "a")):
        assert name_for(value) == str(value)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_loss_before_the_work_leaves_the_period(
    fencepost_store: MemoryStore, monkeypatch: pytest.MonkeyPatch, is_async: bool
) -> None:
    hourly = fencepost_store.locks.once_per("1h", "a")

    def job() -> str | None:
        return asyncio.run(hourly(later)()) if is_async else hourly(lambda: "done")()

    async def later() -> str:
        return "done"

    def claim_late(*args: Any) -> object:
        monkeypatch.undo()
        fencepost_store.end_lease("a")
        return fencepost._native.once_per(*args)

    monkeypatch.setattr(fencepost._native, "once_per", claim_late)
    with pytest.raises(fencepost.Lost):
        job()
    assert job() == "done"


def test_l2_a_coroutine_is_cancelled_at_its_limit(redis_locks: fencepost.Locks) -> None:
    @redis_locks.exclusive("a", max_hold=0.5)
    async def job() -> None:
        await asyncio.sleep(10)
        pytest.fail("it works without its lock")

    with pytest.raises(fencepost.Lost):
        asyncio.run(job())


@pytest.mark.parametrize("way", ["decorator", "run"])
def test_l2_work_stops_before_max_hold_frees_its_lock(
    fencepost_store: MemoryStore, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    # Only the margin is wider than usual, so that a slow machine cannot use it up.
    monkeypatch.setattr("fencepost._locking.leases._STOPPING_SHARE", 0.99)
    monkeypatch.setattr("fencepost._locking.leases._MAX_STOPPING_TIME", 60)
    locks = fencepost_store.locks.aio
    holders: list[fencepost.Holder] = []

    async def job() -> None:
        try:
            await asyncio.sleep(60)
        finally:
            holders.extend((await locks.state("a")).holders)

    async def in_block() -> None:
        async with locks.lock("a", max_hold=10) as lease:
            await lease.run(job())

    with pytest.raises(fencepost.Lost, match="maximum hold time"):
        asyncio.run(in_block() if way == "run" else locks.exclusive("a", max_hold=10)(job)())
    assert holders
    assert not fencepost_store.locks.states()


def test_l2_a_loss_cancels_the_coroutine_and_not_its_caller(fencepost_store: MemoryStore) -> None:
    @fencepost_store.locks.once_per("1h", "a")
    async def job(caller: object) -> None:
        assert asyncio.current_task() is caller
        fencepost_store.end_lease("a")
        await asyncio.sleep(10)
        pytest.fail("it works without its lock")

    async def main() -> None:
        with pytest.raises(fencepost.Lost):
            await job(asyncio.current_task())
        await asyncio.sleep(0.01)

    asyncio.run(main())


def test_decorated_functions_keep_their_types(redis_locks: fencepost.Locks) -> None:
    def plain(number: int) -> int:
        return number

    async def later(number: int) -> int:
        return number

    async def main() -> list[int | None]:
        return [
            assert_type(await asyncio.create_task(redis_locks.exclusive()(later)(1)), int),
            assert_type(await asyncio.create_task(redis_locks.aio.exclusive()(later)(2)), int),
            assert_type(await asyncio.create_task(redis_locks.once_per("1h", "a")(later)(3)), "int | None"),
            assert_type(await asyncio.create_task(redis_locks.aio.once_per("1h", "b")(later)(4)), "int | None"),
        ]

    assert asyncio.run(main()) == [1, 2, 3, 4]
    assert assert_type(redis_locks.exclusive()(plain)(5), int) == 5
    assert assert_type(redis_locks.once_per("1h", "c")(plain)(6), "int | None") == 6
