"""What users test their own code with."""

from __future__ import annotations

import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from conftest import python, recipe, run, until

import fencepost
from fencepost.testing import MemoryStore

# As in an application: opened at import, on a store that tests cannot use.
locks = fencepost.open("file:/dev/null/locks", lazy=True)
prices = locks.read_write("prices")


@pytest.mark.quick
def test_each_store_is_empty_and_replaces_stores_that_were_opened_before() -> None:
    for number in range(2):
        with MemoryStore() as store:
            assert locks.once("a", number.__int__) == number
            with prices.write(), locks.reentrant("b"):
                assert {state.name for state in store.locks.states()} == {"b", "prices"}
                assert not fencepost.open("memory:x", namespace="other").states()
            locks.close()
    with pytest.raises(fencepost.Error, match="/dev/null"):
        locks.states()


@pytest.mark.quick
def test_a_holder_knows_at_once_that_its_lease_was_ended(fencepost_store: MemoryStore) -> None:
    for _ in range(200):
        lease = locks.lock("a").acquire()
        fencepost_store.end_lease("a")
        assert lease.lost.is_set()
    with pytest.raises(fencepost.Invalid, match="nobody holds"):
        fencepost_store.end_lease("a")


def test_a_lease_outlives_short_skips_and_not_a_long_one(fencepost_store: MemoryStore) -> None:
    lease = locks.lock("a", ttl="1h").acquire()
    for _ in range(200):
        fencepost_store.advance("40m")
    lease.check()
    fencepost_store.advance("1h")
    assert lease.lost.is_set()


def test_a_wait_ends_by_itself_or_by_a_skip(fencepost_store: MemoryStore) -> None:
    with fencepost_store.locks.lock("a", ttl="9h"), ThreadPoolExecutor() as threads:
        with pytest.raises(fencepost.Busy):
            locks.lock("a", wait=0.05).acquire()
        until(lambda: not locks.state("a").waiters)
        waiter = threads.submit(locks.lock("a", ttl="9h", wait="1h").acquire)
        until(lambda: locks.state("a").waiters)
        time.sleep(0.5)  # the wait reads the clock just after it has entered the queue
        fencepost_store.advance("2h")
        assert isinstance(waiter.exception(30), fencepost.Busy)


def test_the_tests_of_the_manual_pass(fencepost_store: MemoryStore) -> None:
    cleanup = locks.once_per("1h", "cleanup")(lambda: "done")
    names = run(recipe("Test your code"), pytest=pytest, fencepost=fencepost, locks=locks, cleanup=cleanup)
    names["test_cleanup_runs_once_an_hour"](fencepost_store)
    names["test_a_lost_lease_is_reported"](fencepost_store)


def test_a_mock_can_raise_busy(redis_locks: fencepost.Locks) -> None:
    with redis_locks.lock("a"):
        holder = redis_locks.state("a").holders[0]
    assert fencepost.Busy("x", holder=None).holder is None
    assert fencepost.Busy("x", holder=holder).holder is holder


def test_the_child_of_a_fork_does_not_reach_the_real_store(tmp_path: Path) -> None:
    python(f"""
        import fencepost.testing, multiprocessing, os
        cell = fencepost.open("file:{tmp_path}", lazy=True).cell("a")

        def write_in_child():
            child = multiprocessing.get_context("fork").Process(target=cell.write, args=[1])
            child.start()
            child.join()
            assert child.exitcode == 0

        with fencepost.testing.MemoryStore():
            write_in_child()
        assert cell.read() is None
        write_in_child()
        assert cell.read() == 1
    """)


@pytest.mark.parametrize("is_named", [False, True])
def test_the_installed_plugin_imports_the_package_only_for_its_fixture(tmp_path: Path, is_named: bool) -> None:
    project = (Path(__file__).parents[1] / "pyproject.toml").read_text()
    ((name, module),) = re.findall(r'pytest11]\n(.+) = "(.+)"', project)
    installed = tmp_path / "fencepost-0.dist-info"
    installed.mkdir()
    (installed / "METADATA").write_text("Name: fencepost\nVersion: 0")
    (installed / "entry_points.txt").write_text(f"[pytest11]\n{name} = {module}")
    (tmp_path / "conftest.py").write_text("import sys; assert 'fencepost' not in sys.modules")
    (tmp_path / "test_app.py").write_text("def test_app(fencepost_store): pass")
    python(f"""
        import os, pytest, sys
        os.chdir({str(tmp_path)!r})
        sys.exit(pytest.main({["-p", module] if is_named else []}))
    """)
