"""The Python package as a client of a storm. `client.rs` has the orders, and `observation.rs` the facts."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import random
import sys
import threading
import time

import fencepost

ROLE = json.loads(sys.argv[1])
TTL = ROLE["ttl"]
THREADS = 4


def now() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)


class Task:
    def __init__(self, name: str) -> None:
        self.name = name
        self.random = random.Random(f"{ROLE['seed']} {name}")
        self.abandoned: list[asyncio.Task[None]] = []

    def report(self, fact: str, **fields: object) -> None:
        # One write for each line, so that the lines of threads do not mix.
        os.write(1, json.dumps({"at": now(), "by": self.name, "fact": fact, **fields}).encode() + b"\n")

    def open(self) -> fencepost.Locks:
        while True:
            try:
                with contextlib.suppress(fencepost.Unsupported):
                    return fencepost.open(ROLE["url"], namespace="fencepost", fenced=True)
                return fencepost.open(ROLE["url"], namespace="fencepost")
            except fencepost.Error as error:
                self.report("failed", why=str(error))
                time.sleep(0.3)

    def work(self, locks: fencepost.Locks, settling: threading.Event) -> None:
        while not settling.wait(self.random.uniform(0.1, 1)):
            lock = self.random.choice(ROLE["locks"])
            holding = self.random.choice(["alone", "alone", "shared"])
            operation = self.random.randrange(8)
            if operation == 0:
                self.abandon_a_task(locks, lock)
            elif operation == 1:
                asyncio.run(self.cancel_a_task(locks, lock))
            else:
                self.take(locks, lock, holding, self.random.choice([0, 0.02, 0.3, 1]))

    def abandon_a_task(self, locks: fencepost.Locks, lock: str) -> None:
        """Close an event loop after a few rounds. Its task stays referenced, and must keep no lock."""

        async def work() -> None:
            with contextlib.suppress(fencepost.Error):
                await (await locks.aio.lock(lock, ttl=TTL).acquire()).release()

        with contextlib.closing(asyncio.new_event_loop()) as loop:
            self.abandoned.append(loop.create_task(work()))
            for _ in range(self.random.randint(1, 4)):
                loop.stop()
                loop.run_forever()
                time.sleep(self.random.uniform(0, 0.1))

    async def cancel_a_task(self, locks: fencepost.Locks, lock: str) -> None:
        async def work() -> None:
            async with locks.aio.lock(lock, ttl=TTL):
                await asyncio.sleep(0.01)

        with contextlib.suppress(asyncio.TimeoutError, fencepost.Error):
            await asyncio.wait_for(work(), self.random.expovariate(50))

    async def cancel_periodic_work(self, locks: fencepost.Locks) -> None:
        """Cancel a call at a random moment. Without faults, the next call is due if the work had not begun."""
        begun = asyncio.Event()

        @locks.aio.once_per("1d", f"{self.name}-{now()}")
        async def work() -> None:
            begun.set()

        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(work(), 10 ** self.random.uniform(-3.5, -1.5))
        for _ in range(100):
            await work()
            if begun.is_set():
                return
            await asyncio.sleep(0.3)
        self.report("malfunction", why="a cancelled call has used up its period without any work")

    def take(self, locks: fencepost.Locks, lock: str, holding: str, wait: float) -> bool:
        sides = locks.read_write(lock)
        request = sides.read if holding == "shared" else sides.write
        asked = now()
        try:
            lease = request(ttl=TTL, wait=wait).acquire()
            fence = getattr(lease, "fence", None)
            self.report("granted", lock=lock, holding=holding, asked=asked, fence=fence, slots=[])
            self.hold(lease)
        except fencepost.Error as error:
            self.report("failed", why=str(error))
            return False
        return True

    def hold(self, lease: fencepost.Lease) -> None:
        self.prove(lease)
        if self.random.random() < 0.15:
            release_in_a_fork(lease)
        time.sleep(self.random.uniform(0, TTL * 1.4 if self.random.random() < 0.03 else 0.12))
        self.prove(lease)
        self.report("releasing", lock=lease.name)
        is_released = False
        with contextlib.suppress(fencepost.Lost):
            is_released = lease.release()
        if is_released:
            self.report("released", lock=lease.name)
        else:
            self.report("lost", lock=lease.name, why="the release did not find the lease")

    def prove(self, lease: fencepost.Lease) -> None:
        at = now()
        remaining = lease.remaining
        try:
            lease.check()
        except fencepost.Lost as loss:
            self.report("lost", lock=lease.name, why=str(loss))
        else:
            until = None if remaining is None else at + int(remaining * 1e9)
            self.report("held", at=at, lock=lease.name, until=until)


def release_in_a_fork(lease: fencepost.Lease) -> None:
    """Neither this release nor the child's end may take the lock from the parent."""
    child = os.fork()
    if child == 0:
        try:
            lease.release()
        finally:
            os._exit(0)
    os.waitpid(child, 0)


def main() -> None:
    task = Task(ROLE["name"])
    threading.excepthook = lambda failure: task.report("malfunction", why=repr(failure.exc_value))
    locks = task.open()
    task.report("done")

    settling = threading.Event()
    tasks = [Task(f"{task.name}.{number}") for number in range(THREADS)]
    threads = [threading.Thread(target=each.work, args=(locks, settling), daemon=True) for each in tasks]
    for thread in threads:
        thread.start()
    while json.loads(input()) == "burst":
        pass
    settling.set()
    for thread in threads:
        thread.join()

    for lock in ROLE["locks"]:
        while not task.take(locks, lock, "alone", TTL * 5):
            time.sleep(0.3)
    for _ in range(20):
        with contextlib.suppress(fencepost.Error):
            asyncio.run(task.cancel_periodic_work(locks))
    task.report("done")
    for _ in sys.stdin:
        task.report("done")


main()
