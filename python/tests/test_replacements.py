"""The replacements for the locks of redis-py and filelock, beside the real ones."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import subprocess
import time
import warnings
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

import filelock
import pytest
import redis
import redis.asyncio
from conftest import need, python, recipe, until

import fencepost
from fencepost.filelock import FileLock, Timeout
from fencepost.redis import AsyncLock, Lock, LockError, LockNotOwnedError
from fencepost.testing import MemoryStore


@pytest.fixture
def client(redis_url: str) -> Iterator[Any]:
    with redis.Redis.from_url(f"{redis_url}/3") as connected:
        yield connected


@pytest.mark.parametrize(
    ("old", "rollout"), [("filelock.FileLock", "first"), ("redis.lock.Lock", "first"), ("redis.lock.Lock", "second")]
)
def test_old_and_new_processes_exclude_each_other(redis_url: str, tmp_path: Path, old: str, rollout: str) -> None:
    total = tmp_path / "total"
    total.write_text("0")
    after = recipe(f"Replace `{old}`").replace("/var/lock", str(tmp_path)).replace("timeout=10", "timeout=50")
    before = after.partition("# before: ")[2].replace("Lock.locks = locks", "")
    versions = {"first": [before, after], "second": [after, 'with locks.lock("report"): make_report()']}

    def work(text: str) -> None:
        python(f"""
            import os, pathlib, redis, time
            client, total = redis.Redis.from_url({redis_url!r}), pathlib.Path({str(total)!r})

            def make_report():
                read = int(total.read_text())
                time.sleep(0.01)
                total.write_text(str(read + 1))

            import fencepost.filelock, fencepost.redis
            locks = fencepost.open({redis_url + "/2"!r}, namespace="shop")
            total.with_name("ready-%d" % os.getpid()).touch()
            while len(list(total.parent.glob("ready-*"))) < 4:
                time.sleep(0.01)
            for _ in range(20):
                exec({text!r})
        """)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(work, versions[rollout] * 2))
    assert total.read_text() == "80"


@pytest.mark.parametrize("first", [redis.lock.Lock, Lock], ids=["old", "new"])
@pytest.mark.parametrize("second", [redis.lock.Lock, Lock], ids=["old", "new"])
def test_redis_locks_behave_alike(client: Any, namespace: str, first: Any, second: Any) -> None:
    name = namespace.encode() + b"\xff\n"
    lock = client.lock(name, timeout=100, lock_class=first)
    other = second(client, name, blocking_timeout=0.3)
    assert lock.acquire(token="mine") is True
    assert (client.get(name), lock.owned(), other.owned(), other.locked()) == (b"mine", True, False, True)
    assert lock.acquire(blocking=False) is other.acquire(blocking=False) is False
    assert lock.extend(100)
    assert client.ttl(name) > 150
    assert lock.reacquire()
    assert client.ttl(name) <= 100
    lock.release()
    with pytest.raises(LockError):
        lock.release()
    with pytest.raises(LockNotOwnedError), lock:
        with pytest.raises(LockError), other:
            pass
        client.delete(name)
    assert other.acquire(blocking_timeout=20)
    other.release()


def test_the_key_is_renewed_until_its_lock_is_dropped(client: Any, namespace: str) -> None:
    lock = Lock(client, namespace, timeout=3)
    lock.acquire()
    time.sleep(3.5)
    assert lock.owned()
    del lock
    assert client.exists(namespace)
    with Lock(client, namespace, blocking_timeout=20):
        pass


@pytest.mark.parametrize("kind", [Lock, AsyncLock])
def test_a_lock_that_is_used_as_a_throttle_says_that_it_is_none(redis_url: str, namespace: str, kind: Any) -> None:
    async def main() -> None:
        async def done(result: Any) -> Any:
            return await result if kind is AsyncLock else result

        lock = kind((redis.asyncio if kind is AsyncLock else redis).Redis.from_url(redis_url), namespace, timeout=2)
        assert [await done(lock.acquire(blocking=False)) for _ in range(2)] == [True, False]
        for options in ({}, {"blocking": False}):  # the first waits until redis-py's lock would have expired
            with pytest.raises(fencepost.Invalid, match="once_per"):
                await done(lock.acquire(**options))
        assert not await asyncio.ensure_future(ask_beside(lock, done)), "another task may share the object"
        await done(lock.extend(60))
        assert not await done(lock.acquire(blocking=False))
        await done(lock.release())

    async def ask_beside(lock: Any, done: Any) -> Any:
        return await done(lock.acquire(blocking=False))

    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "this wait blocks the event loop")
        asyncio.run(main())


def test_another_object_releases_a_lock_by_its_token(client: Any, namespace: str) -> None:
    lock = Lock(client, namespace, timeout=3)
    lock.acquire(token="passed on")
    Lock(client, namespace).do_release("passed on")
    with Lock(client, namespace, blocking_timeout=20):
        assert not lock.owned()


@pytest.mark.parametrize("releaser", [redis.lock.Lock, Lock], ids=["old", "new"])
def test_a_lock_is_free_at_once_after_a_release_by_token(client: Any, namespace: str, releaser: Any) -> None:
    lock = Lock(client, namespace, timeout=100)
    lock.acquire(token="passed on")
    with pytest.raises(LockNotOwnedError):
        releaser(client, namespace).do_release("wrong")
    assert lock.owned()
    releaser(client, namespace).do_release("passed on")
    if releaser is Lock:
        assert lock.lease.lost.is_set()  # so it is free for other processes too
    with Lock(client, namespace, blocking=False), pytest.raises(LockNotOwnedError):
        lock.release()


def test_a_redis_lock_logs_in_as_its_client_does(client: Any, redis_url: str, namespace: str) -> None:
    password = "p@ss/wo:rd?%"
    client.execute_command("ACL", "SETUSER", "shop", "on", f">{password}", "~*", "&*", "+@all")
    with Lock(redis.Redis.from_url(f"{redis_url}/4", username="shop", password=password), namespace):
        assert fencepost.open(f"{redis_url}/4").state(namespace).holders
    with pytest.raises(redis.AuthenticationError):
        Lock(redis.Redis.from_url(redis_url, username="shop", password="wrong"), namespace).acquire()


def test_a_redis_lock_connects_as_its_client_does(tmp_path_factory: pytest.TempPathFactory) -> None:
    need("Redis", "openssl")
    folder = tmp_path_factory.mktemp("redis")
    certify = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out cert -subj /CN=redis -addext"
    extensions = ["subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    subprocess.run([*certify.split(), *extensions], cwd=folder, check=True)
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        tls = f"--tls-port {port} --tls-cert-file cert --tls-key-file key --tls-auth-clients no"
        server = subprocess.Popen(
            f"redis-server --bind 127.0.0.1 --port 0 --unixsocket socket {tls}".split(), cwd=folder
        )
        try:
            until((folder / "socket").exists)
            secure = f"rediss://127.0.0.1:{port}/2"
            for url in (
                f"unix://{folder}/socket?db=2",
                f"{secure}?ssl_ca_certs={folder}/cert",
                f"{secure}?ssl_cert_reqs=none",
            ):
                with Lock(redis.Redis.from_url(url), "a"):
                    assert fencepost.open(f"unix://{folder}/socket?db=2").state("a").holders
        finally:
            server.kill()
            server.wait()


@pytest.mark.parametrize("first", [filelock.FileLock, FileLock], ids=["old", "new"])
@pytest.mark.parametrize("second", [filelock.FileLock, FileLock], ids=["old", "new"])
def test_file_locks_behave_alike(tmp_path: Path, first: Any, second: Any) -> None:
    path = tmp_path / "new ?#%/a.lock"
    lock = first(path, is_singleton=True)
    other = second(path)
    assert first(path, is_singleton=True) is lock
    with lock, ThreadPoolExecutor() as threads:
        with lock.acquire() as entered:
            assert (entered, lock.lock_counter) == (lock, 2)
        for options in ({"timeout": 0.05}, {"blocking": False}, {"timeout": 60, "cancel_check": lambda: True}):
            with pytest.raises(Timeout):
                other.acquire(**options)
        for cancel_check in (None, lambda: True):
            with pytest.raises(RuntimeError, match="Deadlock"):
                other.acquire(cancel_check=cancel_check)
        assert isinstance(threads.submit(lock.acquire, 0).exception(), Timeout)
    assert lock(lambda: lock.is_locked)()
    lock.acquire()
    lock.acquire()
    lock.release(force=True)
    lock.release()
    for _ in range(3):
        with other.acquire(20):
            shutil.rmtree(path.parent)


def test_waiters_for_a_file_get_it_in_their_order(tmp_path: Path) -> None:
    lock = FileLock(tmp_path / "a.lock")
    queue = fencepost.open(f"file:{tmp_path}/.fencepost-{os.geteuid()}")
    order: list[int] = []
    with ThreadPoolExecutor(5) as threads, lock:
        for number in range(5):
            threads.submit(lock(order.append), number)
            until(lambda: len(queue.state("a.lock").waiters) > number)  # noqa: B023
    assert order == [0, 1, 2, 3, 4]


def test_a_file_is_locked_where_no_queue_can_be_made(tmp_path: Path) -> None:
    (tmp_path / f".fencepost-{os.geteuid()}").touch()
    with FileLock(tmp_path / "a.lock"), pytest.raises(Timeout):
        FileLock(tmp_path / "a.lock").acquire(0)


def test_a_chosen_store_gives_fences_and_reports_losses(
    fencepost_store: MemoryStore, client: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cases: list[Any] = [(Lock(client, "chosen"), LockNotOwnedError), (FileLock(tmp_path / "a"), fencepost.Lost)]
    for lock, loss in cases:
        monkeypatch.setattr(type(lock), "locks", fencepost_store.locks)
        with pytest.raises(loss), lock:
            fence = lock.lease.fence
            fencepost_store.end_lease(lock.lease.name)
        with lock:
            assert lock.lease.fence > fence


@pytest.mark.parametrize("kind", ["key", "file"])
def test_a_lease_that_ends_during_the_wait_for_an_old_process_is_acquired_again(
    fencepost_store: MemoryStore, client: Any, tmp_path: Path, kind: str
) -> None:
    name = str(tmp_path / "a")
    old: Any = redis.lock.Lock(client, name) if kind == "key" else filelock.FileLock(name)
    new: Any = Lock(client, name) if kind == "key" else FileLock(name)
    new.locks = fencepost_store.locks

    def work() -> None:
        with new:
            new.lease.check()

    with ThreadPoolExecutor() as threads:
        with old:
            waiter = threads.submit(work)
            until(lambda: new.locks.state(name).holders)
            fencepost_store.end_lease(name)
        waiter.result(30)
    assert not new.locks.states()


def test_a_redis_lock_outlives_a_pause_within_its_timeout(fencepost_store: MemoryStore, client: Any) -> None:
    with Lock(client, "paused", timeout=600) as lock:
        fencepost_store.advance(350)
        assert lock.owned()


def test_a_lost_redis_lock_cannot_be_extended(fencepost_store: MemoryStore, client: Any) -> None:
    lock = Lock(client, "lost", timeout=600)
    lock.acquire()
    fencepost_store.end_lease("lost")
    for step in (lambda: lock.extend(10), lock.reacquire, lock.release):
        with pytest.raises(LockNotOwnedError):
            step()


def test_an_entry_during_a_release_by_another_thread_has_a_lease(
    fencepost_store: MemoryStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock = FileLock(tmp_path / "a", thread_local=False)
    lock.locks = fencepost_store.locks
    lock.acquire()

    def enter_late(*args: Any) -> Any:
        monkeypatch.undo()
        wait([threads.submit(lock.release)], timeout=0.5)
        return filelock.FileLock.acquire(*args)

    with ThreadPoolExecutor() as threads:
        monkeypatch.setattr(filelock.FileLock, "acquire", enter_late)
        lock.acquire()
    lock.lease.check()
    lock.release()
    assert not lock.locks.states()


def test_a_file_lock_that_becomes_soft_keeps_its_lease(
    fencepost_store: MemoryStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def as_filelock_3_without_flock(lock: Any, *args: Any) -> Any:
        lock.__class__ = filelock.SoftFileLock
        return lock.acquire(*args)

    monkeypatch.setattr(filelock.FileLock, "acquire", as_filelock_3_without_flock)
    monkeypatch.setattr(FileLock, "locks", fencepost_store.locks)
    lock = FileLock(tmp_path / "a")
    for _ in range(2):
        with lock:
            lock.lease.check()
        assert not lock.is_locked
        assert not fencepost_store.locks.states()


def test_the_child_of_a_fork_cannot_use_its_parents_file_lock(tmp_path: Path) -> None:
    ended = python(f"""
        import os
        from fencepost.filelock import FileLock
        with FileLock({str(tmp_path / "a")!r}) as lock:
            if os.fork() == 0:
                try:
                    lock.acquire(0)
                except Exception as error:
                    print(error, flush=True)
                os._exit(0)
            os.wait()
    """)
    assert "inherited across fork" in ended.stdout


@pytest.mark.parametrize("first", [redis.asyncio.lock.Lock, AsyncLock], ids=["old", "new"])
@pytest.mark.parametrize("second", [redis.asyncio.lock.Lock, AsyncLock], ids=["old", "new"])
def test_async_redis_locks_behave_alike(redis_url: str, namespace: str, first: Any, second: Any) -> None:
    async def main() -> None:
        async with redis.asyncio.Redis.from_url(redis_url) as client:
            lock = client.lock(namespace, timeout=100, lock_class=first)
            other = second(client, namespace, blocking_timeout=0.1)
            assert await lock.acquire(token="mine") is True
            assert (await lock.owned(), await other.owned(), await other.acquire()) == (True, False, False)
            assert await lock.extend(100)
            assert await client.ttl(namespace) > 150
            assert await lock.reacquire()
            cancelled = asyncio.ensure_future(other.acquire(blocking_timeout=60))
            await asyncio.sleep(0.05)
            cancelled.cancel()
            await second(client, namespace).do_release(b"mine")
            assert await other.acquire(blocking_timeout=20)
            with pytest.raises(LockNotOwnedError):
                await lock.release()
            await other.release()
            assert not await lock.locked()

    asyncio.run(main())


def test_an_async_redis_lock_renews_its_key_and_reports_a_loss(
    fencepost_store: MemoryStore, redis_url: str, namespace: str
) -> None:
    async def main() -> None:
        async with redis.asyncio.Redis.from_url(redis_url) as client:
            lock = AsyncLock(client, namespace, timeout=6)
            with pytest.raises(LockNotOwnedError):
                async with lock:
                    await client.persist(namespace)
                    while await client.ttl(namespace) == -1:  # noqa: ASYNC110
                        await asyncio.sleep(0.05)
                    fencepost_store.end_lease(namespace)
                    assert not await lock.owned()
            assert not await lock.locked()

    asyncio.run(asyncio.wait_for(main(), 30))


def test_a_memory_store_needs_no_url_of_the_client(fencepost_store: MemoryStore, redis_url: str) -> None:
    """The clients of fakeredis have a connection class of their own too."""
    own = type("OwnConnection", (redis.Connection,), {})
    with redis.Redis.from_url(redis_url, connection_class=own) as client, Lock(client, "own"):
        assert fencepost_store.locks.state("own").holders

    async def main() -> None:
        own = type("OwnConnection", (redis.asyncio.Connection,), {})
        async with redis.asyncio.Redis.from_url(redis_url, connection_class=own) as client, AsyncLock(client, "own"):
            assert fencepost_store.locks.state("own").holders

    asyncio.run(main())
