"""Hot locks: processes that acquire and release without a pause."""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import random
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from benchmark.contenders import CONTENDERS
from benchmark.servers import Server, delay, processor_seconds, read_threads

# How many locks a turn takes, and of how many.
LOADS = {"one lock": (1, 1), "two of 64": (2, 64)}
NAMES = [f"hot-{number}" for number in range(64)]
TIMEOUT = 60

Figures = dict[str, float]


def measure(
    server: Server, contender: str, processes: int, loads: list[str], seconds: float, round_trip_ms: float = 0
) -> dict[str, Figures]:
    """Return, for each load, the turns a second, the longest wait, and the costs of one turn."""
    if contender == "UPDATE":
        loads = ["one lock"]
    with delay(server.url, round_trip_ms) as url, _Workers(contender, url, processes).run() as workers:
        time.sleep(0.01 * processes)  # a client may open a second connection when it first waits
        return {load: workers.measure(server, load, seconds) for load in loads}


class _Workers:
    """Processes with a client each. They report through shared memory, so they never stop for the measurement."""

    def __init__(self, contender: str, url: str, count: int) -> None:
        context = multiprocessing.get_context("fork")
        self._ready = context.Barrier(count + 1, timeout=TIMEOUT)
        self._load = context.RawValue("i", 0)  # an index of LOADS, or -1 to end
        self._turns = context.RawArray("q", count)
        self._asked = context.RawArray("d", count)
        self._longest = context.RawArray("d", count)
        self._processes = [context.Process(target=self._work, args=(contender, url, n)) for n in range(count)]

    @contextlib.contextmanager
    def run(self) -> Iterator[_Workers]:
        try:
            for process in self._processes:
                process.start()
            self._ready.wait()
            yield self
            self._load.value = -1
            for process in self._processes:
                process.join(TIMEOUT)
                if process.exitcode != 0:
                    raise RuntimeError("a worker failed or hangs, so the figures would be wrong")
        finally:
            for process in self._processes:
                if process.is_alive():
                    process.kill()

    def measure(self, server: Server, load: str, seconds: float) -> Figures:
        self._load.value = list(LOADS).index(load)
        changed = time.monotonic()
        # All workers should have begun this load, but an unfair lock starves some.
        while min(self._asked) < changed and time.monotonic() < changed + 1.5:
            time.sleep(0.05)
        before = self._totals(server)
        self._longest[:] = [0.0] * len(self._processes)
        time.sleep(seconds)
        longest = max(*self._longest, time.monotonic() - min(self._asked))  # a starved worker has not reported
        added = {name: total - before[name] for name, total in self._totals(server).items()}
        turns = added.pop("turns")
        figures = {"turns/s": turns / added.pop("seconds"), "longest ms": longest * 1e3}
        return figures | {name: total / max(turns, 1) for name, total in added.items()}

    def _totals(self, server: Server) -> Figures:
        totals = _usage("client", [process.pid for process in self._processes if process.pid])
        if pids := server.pids():
            totals |= _usage("server", pids)
        counts = {"statements": server.statements(), "flushes": _flushes()}
        totals |= {name: count for name, count in counts.items() if count is not None}
        return totals | {"turns": sum(self._turns), "seconds": time.monotonic()}

    def _work(self, contender: str, url: str, number: int) -> None:
        parent = os.getppid()
        loads = [(NAMES[:among], count) for count, among in LOADS.values()]
        turn = CONTENDERS[contender](url)
        for name in NAMES[number :: len(self._processes)]:
            turn([name])  # creates its record
        self._ready.wait()
        while (load := self._load.value) >= 0 and os.getppid() == parent:
            asked = self._asked[number] = time.monotonic()
            turn(random.sample(*loads[load]))
            self._longest[number] = max(self._longest[number], time.monotonic() - asked)
            self._turns[number] += 1


def _usage(side: str, pids: list[int]) -> Figures:
    """Sum the processor time of processes, and how often their threads have slept."""
    states = [text for pid in pids for text in read_threads(pid, "status")]
    sleeps = [text.split("\nvoluntary_ctxt_switches:")[1].split()[0] for text in states]
    return {f"{side} µs": processor_seconds(pids) * 1e6, f"{side} wake-ups": sum(map(int, sleeps))}


def _flushes() -> int | None:
    """Count the flushes of the servers' disk, by any process. Linux counts them for whole disks only."""
    number = os.stat(tempfile.gettempdir()).st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    disk = device.parent if (device / "partition").exists() else device
    return int((disk / "stat").read_text().split()[15]) if disk.exists() else None
