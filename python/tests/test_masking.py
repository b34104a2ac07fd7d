"""A password in the name or the label of a lock is masked wherever people read it."""

from __future__ import annotations

import asyncio
import contextlib

import pytest
from conftest import python

import fencepost

NAME = "postgres://db/shop?password=tulip77"
SHOWN = "postgres://db/shop?password=***"


def assert_masked(*texts: object) -> None:
    for text in map(str, texts):
        assert SHOWN in text
        assert "tulip77" not in text


def test_errors_and_reprs_are_masked_and_attributes_are_exact() -> None:
    locks = fencepost.open("memory:masked")
    with locks.election(NAME).campaign(labels={"database": NAME}) as lease:
        with pytest.raises(fencepost.Busy) as busy:
            locks.lock(NAME, wait=0).acquire()
        state, leader = locks.state(NAME), next(locks.election(NAME).leaders())

    client = state.holders[0].client
    assert_masked(busy.value, repr(busy.value), busy.value.holder, lease, state, leader, client, repr(client))
    assert {lease.name, busy.value.lock, state.name, client.labels["database"]} == {NAME}


def test_warnings_and_log_records_are_masked(caplog: pytest.LogCaptureFixture) -> None:
    locks = fencepost.open("memory:masked-warnings")
    reader = locks.read_write(NAME).read()
    with pytest.warns(fencepost.LockWarning) as warned, reader, reader:
        pass

    async def cancel_the_work() -> None:
        has_begun = asyncio.Event()

        async def work() -> None:
            has_begun.set()
            await asyncio.Event().wait()

        call = asyncio.ensure_future(locks.aio.once(NAME, work, shield=False))
        await asyncio.wait_for(has_begun.wait(), 60)
        call.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await call

    asyncio.run(cancel_the_work())
    [cancelled] = [text for text in caplog.messages if "cancelled halfway" in text]
    assert_masked(warned[0].message, cancelled, caplog.text)


def test_the_user_is_told_that_the_name_is_stored_and_no_metric_shows_it() -> None:
    ended = python(f"""
        import fencepost, logging
        logging.basicConfig(level="DEBUG")
        fencepost.on_metric(print)
        locks = fencepost.open("memory:masked", metric_groups=[{NAME!r}])
        locks.once_per("1h", {NAME!r})(print)()
        with locks.election({NAME!r}).campaign():
            print(fencepost.metrics())
    """)
    assert_masked(ended.stdout, ended.stderr)
    assert [line for line in ended.stderr.splitlines() if line.startswith("WARNING") and "password" in line]


def test_a_key_with_a_login_is_refused_as_the_callers_fault() -> None:
    with pytest.raises(fencepost.Invalid, match="contains a password") as refused:
        fencepost.open("memory:refused").once("postgres://app:tulip77@db", pytest.fail)
    assert refused.value.http_status == 400
    assert "tulip77" not in str(refused.value)


def test_an_error_keeps_a_text_that_is_not_unicode() -> None:
    assert fencepost.Invalid("\udcff").args == ("\udcff",)
