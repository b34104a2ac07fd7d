"""gevent and eventlet."""

from __future__ import annotations

import pytest
from conftest import python

GREENLETS = pytest.mark.parametrize(
    "patch",
    [
        pytest.param("from gevent import Timeout, monkey, spawn; monkey.patch_all()", id="gevent"),
        pytest.param("from eventlet import Timeout, monkey_patch, spawn; monkey_patch()", id="eventlet"),
    ],
)


@GREENLETS
@pytest.mark.parametrize("kind", ["lock", "reentrant"])
def test_greenlets_wait_for_each_other(patch: str, kind: str, redis_url: str, namespace: str) -> None:
    ended = python(f"""
        {patch}
        import fencepost, queue, time
        lock = fencepost.open({redis_url!r}, namespace={namespace!r}).{kind}("a")
        total, done = 0, queue.Queue()

        def add():
            global total
            with lock:
                read = total
                time.sleep(0.001)
                total = read + 1
            done.put(None)

        for _ in [spawn(add) for _ in range(50)]:
            done.get()
        print(total)
    """)
    assert ended.stdout == "50\n"
    assert "LockWarning" not in ended.stderr


@GREENLETS
@pytest.mark.parametrize("end", ["with Timeout(0.2)", "if signal.setitimer(signal.ITIMER_REAL, 0.5)"])
def test_c1_a_timeout_or_a_signal_ends_a_wait_and_leaves_the_queue(patch: str, end: str) -> None:
    python(f"""
        {patch}
        import contextlib, fencepost, signal, time
        locks = fencepost.open("memory:greenlets")
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        with locks.lock("a"):
            with contextlib.suppress(Timeout, KeyboardInterrupt):
                {end}:
                    locks.lock("a", wait=20).acquire()
            while locks.state("a").waiters:
                time.sleep(0.01)
            with contextlib.suppress(fencepost.Busy):
                locks.lock("a", wait=1).acquire()
    """)


@GREENLETS
def test_each_greenlet_is_refused_only_for_its_own_lock_and_transaction(patch: str) -> None:
    python(f"""
        {patch}
        import django.conf, django.db.transaction, fencepost, pytest, queue, time
        database = dict(ENGINE="django.db.backends.sqlite3", NAME=":memory:")
        django.conf.settings.configure(DATABASES=dict(default=database))
        lock, done = fencepost.open("memory:greenlets").lock("a"), queue.Queue()
        with lock:
            spawn(lambda: done.put(lock.acquire() and lock.release()))
            with pytest.raises(fencepost.Invalid, match="deadlock"):
                lock.acquire()
            with django.db.transaction.atomic():
                time.sleep(0.05)
        assert done.get(timeout=30)
    """)


@GREENLETS
def test_a_wait_for_an_unreachable_store_is_logged_while_it_lasts(patch: str) -> None:
    ended = python(f"""
        {patch}
        import fencepost, logging, logging.handlers, os, queue, socket
        records = queue.Queue()
        logging.getLogger("fencepost").addHandler(logging.handlers.QueueHandler(records))
        closed = socket.socket()
        closed.bind(("127.0.0.1", 0))
        spawn(fencepost.open("redis://127.0.0.1:%d" % closed.getsockname()[1], lazy=True).lock("a", wait=50).acquire)
        print(records.get(timeout=30).levelname)
    """)
    assert ended.stdout == "WARNING\n"


def test_each_greenlet_releases_its_own_lease_without_patching() -> None:
    python("""
        import fencepost, gevent, gevent.event
        request = fencepost.open("memory:greenlets").semaphore("a", 2)
        first_is_in, second_is_in = gevent.event.Event(), gevent.event.Event()

        @gevent.spawn
        def first():
            with request:
                first_is_in.set()
                second_is_in.wait()

        first_is_in.wait()
        with request as lease:
            second_is_in.set()
            first.get()
            lease.check()
    """)
