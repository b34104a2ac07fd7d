from __future__ import annotations

import ctypes
import gc
import os
import signal
import subprocess
import sys
import textwrap
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path

import pytest
from conftest import Program, recipe

import fencepost


def in_child(work: Callable[[], None], fork: Callable[[], int] = os.fork) -> None:
    """Runs `work` in the child of a fork, which must end well within 30 s."""
    child = fork()
    if child == 0:
        signal.alarm(30)
        try:
            work()
            os._exit(0)
        except BaseException:
            traceback.print_exc()
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0


def test_a_lease_outlives_a_computation_that_keeps_the_gil(redis_locks: fencepost.Locks, program: Program) -> None:
    # Functions of a PyDLL run with the GIL, unlike those of a CDLL.
    keep_the_gil = ctypes.PyDLL(None).usleep
    with redis_locks.lock("a", ttl=0.6) as lease:
        other = program("print(locks.lock('a', wait=2).acquire())")
        keep_the_gil(2_000_000)
        lease.check()
        assert "Busy" in other.communicate()[1]


def test_a_child_neither_has_nor_releases_its_parents_locks(locks: fencepost.Locks) -> None:
    with locks.lock("a", ttl=30) as lease:

        def work() -> None:
            nonlocal lease
            assert lease.lost.is_set()
            with pytest.raises(fencepost.Lost, match="the parent process holds this lock"):
                lease.release()
            del lease
            with pytest.raises(fencepost.Busy), locks.lock("a", wait=0):
                pass
            with locks.lock("b", wait=0) as own:
                own.check()
                in_child(lambda: locks.lock("c", wait=0).acquire().check())

        in_child(work)
        lease.check()
        assert locks.state("a").holders
    with locks.lock("a", wait=5):
        pass


def test_a_child_renews_its_leases_after_a_fork_without_hooks(redis_locks: fencepost.Locks) -> None:
    """uWSGI forks in this way."""

    def work() -> None:
        with redis_locks.lock("b", ttl=1.5) as own:
            time.sleep(2)
            own.check()
            assert redis_locks.state("b").holders[0].client.pid == os.getpid()

    with redis_locks.lock("a"):
        in_child(work, ctypes.PyDLL(None).fork)


def test_a_child_has_no_lock_file_of_either_store_of_a_move(tmp_path: Path) -> None:
    def lock_files() -> list[Path]:
        files = (Path(os.path.realpath(f"/proc/self/fd/{descriptor}")) for descriptor in os.listdir("/proc/self/fd"))
        return [file for file in files if tmp_path in file.parents and file.suffix == ".lock"]

    def work() -> None:
        assert lock_files() == []

    with fencepost.open(f"file:{tmp_path}/old?moving_to=file:{tmp_path}/new").lock("a"):
        assert {file.relative_to(tmp_path).parts[0] for file in lock_files()} == {"old", "new"}
        in_child(work)


def test_a_child_keeps_the_files_that_are_no_locks(tmp_path: Path) -> None:
    locks = fencepost.open(f"file:{tmp_path}")
    with locks.lock("a"), (tmp_path / "mine").open("w") as mine:

        def work() -> None:
            mine.write("hello")
            mine.flush()

        in_child(work)
    assert (tmp_path / "mine").read_text() == "hello"


def test_children_work_whatever_the_threads_of_their_parent_do(locks: fencepost.Locks) -> None:
    ended = threading.Event()

    def work(name: str) -> None:
        while not ended.is_set():
            with locks.lock(name):
                pass

    threads = [threading.Thread(target=work, args=(f"thread-{number % 2}",)) for number in range(4)]
    for thread in threads:
        thread.start()
    try:
        for _ in range(12):
            in_child(lambda: locks.lock("child", wait=20).acquire().release())  # type: ignore[arg-type]
    finally:
        ended.set()
        for thread in threads:
            thread.join()


@pytest.mark.parametrize("method", ["fork", "forkserver"])
@pytest.mark.parametrize("at_the_top", ["import fencepost", ""])
def test_a_child_of_multiprocessing_releases_its_locks_after_its_own_workers(
    redis_locks: fencepost.Locks, redis_url: str, namespace: str, tmp_path: Path, method: str, at_the_top: str
) -> None:
    script = tmp_path / "job.py"
    text = f"""
        import multiprocessing, time
        {at_the_top}

        def work(locks):
            time.sleep(0.3)
            print(len(locks.state("a").holders), flush=True)

        def hold():
            multiprocessing.set_start_method("spawn", force=True)
            import fencepost
            locks = fencepost.open({redis_url!r}, namespace={namespace!r})
            globals()["held"] = locks.lock("a", ttl=60).acquire()
            multiprocessing.get_context("fork").Process(target=work, args=(locks,)).start()

        if __name__ == "__main__":
            multiprocessing.set_start_method("spawn")
            child = multiprocessing.get_context({method!r}).Process(target=hold)
            child.start()
            child.join()
            print("exit code", child.exitcode)
    """
    script.write_text(textwrap.dedent(text))
    ended = subprocess.run([sys.executable, script], capture_output=True, text=True, timeout=30)
    assert ended.stdout == "1\nexit code 0\n"
    assert redis_locks.states() == []


def test_a_process_that_can_start_no_thread_takes_locks(redis_url: str, namespace: str) -> None:
    text = f"""
        import fencepost, threading

        def refuse(thread):
            raise RuntimeError("can't create new thread at interpreter shutdown")

        threading.Thread.start = refuse
        print(fencepost.open({redis_url!r}, namespace={namespace!r}).lock("a").acquire().release())
    """
    ended = subprocess.run([sys.executable, "-c", textwrap.dedent(text)], capture_output=True, text=True, timeout=30)
    assert (ended.stdout, ended.stderr) == ("True\n", "")


def test_a_child_releases_what_a_thread_takes_after_the_target_has_returned(
    redis_locks: fencepost.Locks, redis_url: str, namespace: str
) -> None:
    text = f"""
        import fencepost, multiprocessing, threading

        def hold():
            globals()["held"] = fencepost.open({redis_url!r}, namespace={namespace!r}).lock("a", ttl=60).acquire()
            print("held", flush=True)

        multiprocessing.get_context("fork").Process(target=lambda: threading.Timer(0.3, hold).start()).start()
    """
    words = [sys.executable, "-c", textwrap.dedent(text)]
    assert subprocess.run(words, capture_output=True, text=True, timeout=30).stdout == "held\n"
    assert redis_locks.states() == []


@pytest.mark.parametrize(
    "end",
    [
        "",
        "raise SystemExit(0)",
        "del lease",
        "del lease, locks",
        "import threading; threading.Thread(target=waits, daemon=True).start(); time.sleep(0.3)",
    ],
)
def test_the_interpreters_exit_releases_what_is_held(redis_locks: fencepost.Locks, program: Program, end: str) -> None:
    ended = program(f"""
        import time
        def waits(): locks.lock("a").acquire()
        lease = locks.lock("a", ttl=60).acquire()
        {end}
    """)
    output, errors = ended.communicate(timeout=20)
    assert output == ""
    assert errors == ""
    assert ended.returncode == 0
    assert redis_locks.states() == []


def test_a_handler_of_atexit_from_before_the_import_still_has_its_locks(redis_url: str, namespace: str) -> None:
    text = f"""
        import atexit, threading
        ending = threading.Event()
        atexit.register(lambda: (ending.set(), worker.join()))
        import fencepost
        locks = fencepost.open({redis_url!r}, namespace={namespace!r})
        held = locks.lock("a", ttl=60).acquire()
        def works():
            ending.wait()
            with locks.lock("b"):
                held.check()
                print("worked")
        worker = threading.Thread(target=works, daemon=True)
        worker.start()
    """
    words = [sys.executable, "-c", textwrap.dedent(text)]
    ended = subprocess.run(words, capture_output=True, text=True, timeout=20, check=True)
    assert (ended.stdout, ended.stderr) == ("worked\n", "")
    assert fencepost.open(redis_url, namespace=namespace).states() == []


def test_the_manuals_leader_finishes_and_resigns_at_term(redis_locks: fencepost.Locks, program: Program) -> None:
    work = """
        import asyncio, contextlib, signal
        async def report(lease): ...
        async def import_orders(lease):
            try:
                print("leads", flush=True)
                await asyncio.Future()
            finally:
                await asyncio.sleep(0.1)
                print("cleaned up")
    """
    leader = program(textwrap.dedent(work) + recipe("Schedule a job, or lead"))
    assert leader.stdout is not None
    assert leader.stdout.readline() == "leads\n"
    leader.terminate()
    assert (*leader.communicate(timeout=20), leader.returncode) == ("cleaned up\n", "", 0)
    assert redis_locks.states() == []


@pytest.mark.parametrize("wait", ["locks.lock('a').acquire()", "asyncio.run(locks.aio.lock('a').acquire())"])
def test_ctrl_c_ends_a_wait_and_leaves_nothing(redis_locks: fencepost.Locks, program: Program, wait: str) -> None:
    with redis_locks.lock("a"):
        waiting = program(f"import asyncio; {wait}")
        while not redis_locks.state("a").waiters:
            assert waiting.poll() is None
            time.sleep(0.01)
        began = time.monotonic()
        waiting.send_signal(signal.SIGINT)
        assert "KeyboardInterrupt" in waiting.communicate(timeout=20)[1]
        assert time.monotonic() - began < 2
        assert redis_locks.state("a").waiters == ()


def test_log_records_reach_logging(program: Program) -> None:
    output = program("""
        import logging
        logging.basicConfig(level="DEBUG", format="%(levelname)s %(name)s: %(message)s")
        with locks.semaphore("a", 2):
            locks.semaphore("a", 3).acquire()
    """).communicate(timeout=20)[1]
    assert "DEBUG fencepost: the store answered with an error" in output


def test_a_lease_keeps_its_store_open(redis_url: str, namespace: str, redis_locks: fencepost.Locks) -> None:
    lease = fencepost.open(redis_url, namespace=namespace).lock("a").acquire()
    gc.collect()
    with pytest.raises(fencepost.Busy):
        redis_locks.lock("a", wait=1).acquire()
    assert lease.release()


def test_the_threads_of_a_child_keep_their_locks_after_its_target_has_returned(program: Program) -> None:
    parent = program("""
        import multiprocessing, threading, time
        holds = threading.Event()

        def work():
            with locks.lock("a"):
                holds.set()
                time.sleep(0.5)
            with locks.lock("a"):
                print("done", flush=True)

        def target():
            threading.Thread(target=work).start()
            holds.wait()

        child = multiprocessing.get_context("fork").Process(target=target)
        child.start()
        child.join(20)
        child.kill()
    """)
    assert parent.communicate()[0] == "done\n"


def test_a_function_of_a_program_has_one_lock_however_it_is_started_or_is_refused(tmp_path: Path) -> None:
    text = """
        import fencepost, multiprocessing
        locks = fencepost.open("memory:job")

        @locks.exclusive()
        def work():
            print(fencepost.current_lease().name, flush=True)

        if __name__ == "__main__":
            work()
            child = multiprocessing.get_context("spawn").Process(target=work)
            child.start()
            child.join()
    """
    (tmp_path / "shop").mkdir()
    for file in ("job.py", "__main__.py"):
        (tmp_path / "shop" / file).write_text(textwrap.dedent(text))

    def start(*words: str) -> str:
        ended = subprocess.run([sys.executable, *words], cwd=tmp_path, capture_output=True, text=True)
        return ended.stdout + ended.stderr

    assert start("-m", "shop.job") == "shop.job.work\n" * 2
    assert start("shop/job.py").endswith('pass `name="job.work"`\n')
    assert start("shop").endswith('pass `name="__main__.work"`\n')
