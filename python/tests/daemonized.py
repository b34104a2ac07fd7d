"""Uses a store, becomes a daemon, and uses it again. It prints the daemon's sockets that Fencepost has disturbed.

python daemonized.py URL [--spare-signal-socket]
"""

from __future__ import annotations

import asyncio
import functools
import gc
import os
import signal
import socket
import stat
import sys
import warnings
from collections.abc import Callable
from typing import Any

import daemon

import fencepost

# The daemon puts a socket of its own on each lower number.
REUSED = 100


def descriptors() -> set[int]:
    return {number for number in range(REUSED) if os.path.exists(f"/dev/fd/{number}")}


def opened_by(action: Callable[[], Any]) -> tuple[Any, set[int]]:
    before = descriptors()
    return action(), descriptors() - before


def use(locks: fencepost.Locks, loop: asyncio.AbstractEventLoop, name: str) -> list[object]:
    """Wait for a lock in each way, which starts the timer and the watches. Return objects that are still in use."""

    async def hand_over() -> None:
        async with locks.aio.lock(name):
            waiter = asyncio.ensure_future(locks.aio.lock(name, wait=30).acquire())
            while not (await locks.aio.state(name)).waiters:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        await (await waiter).release()

    loop.run_until_complete(hand_over())
    election = locks.election(f"{name}/leader")
    leaders = election.leaders()
    assert next(leaders) is None
    leadership = election.campaign().acquire()
    assert next(leaders) is not None
    return [leaders, leadership, locks.reentrant(name).acquire()]


def sockets_with_a_message() -> list[socket.socket]:
    sockets: list[socket.socket] = []
    while not sockets or sockets[-1].fileno() < REUSED:
        sockets += socket.socketpair()
    for each in sockets:
        each.send(b"mine")
    return sockets


def is_intact(own: socket.socket) -> bool:
    try:
        return own.recv(100, socket.MSG_DONTWAIT) == b"mine"
    except OSError:
        return False


def main(url: str, *options: str) -> None:
    warnings.simplefilter("ignore", fencepost.LockWarning)
    open_store = functools.partial(fencepost.open, url, namespace="daemon")
    _, of_runtime = opened_by(lambda: fencepost.open("memory:start"))
    spared = {number for number in of_runtime if options and stat.S_ISSOCK(os.fstat(number).st_mode)}
    loop, of_loop = opened_by(asyncio.new_event_loop)  # asyncio itself would close these numbers in the daemon
    locks = open_store()
    inherited = [use(locks, loop, "parent"), use(open_store(), loop, "other")]

    keep = [*spared, *of_loop]
    with daemon.DaemonContext(detach_process=True, files_preserve=keep, stdout=sys.stdout, stderr=sys.stderr):
        signal.alarm(60)
        sockets = sockets_with_a_message()

        inherited.clear()
        loop.close()
        gc.collect()

        loop = asyncio.new_event_loop()
        for name, each in (("inherited", locks), ("new", open_store())):
            use(each, loop, name)
            each.close()
        loop.close()
        print("disturbed:", [each.fileno() for each in sockets if not is_intact(each)], flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
