"""What users of each language experience, beside the library that they would otherwise pick."""

from __future__ import annotations

import contextlib
import os
import random
import time
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from statistics import median, quantiles
from typing import NamedTuple

from benchmark import clients
from benchmark.servers import Server, processor_seconds, start
from benchmark.tables import cell, span, spread, table
from benchmark.worker import Worker


class Load(NamedTuple):
    """A worker's request for one round."""

    request: str
    tasks: int
    turns: int  # of each task


FREE_LOADS = [Load("free", 1, 300), Load("free", 8, 200), Load("free", 64, 25)]
# ZooKeeper flushes each write, so fewer turns take long enough.
CURATOR_LOADS = [Load("free", 1, 100), Load("free", 8, 50), Load("free", 64, 15), Load("hot", 8, 25)]

# The JIT compiler counts as quiet if it works for less than this share of the time, in five rounds in a row.
QUIET_COMPILER = 0.02
MAX_WARM_UP_ROUNDS = 200
# The locks of a new JVM that make up the cold figure, and the number of such JVMs.
COLD_TURNS = 1000
COLD_STARTS = 3

PROCESSES = 8
# The work under the lock and the mean pause between two turns, in milliseconds.
LOADS = [(1, 20), (1, 5), (10, 100)]
ROUND_MS = 1500

# A third of the default TTL, in which each held lock is renewed once.
RENEWAL_SECONDS = 10


def _warm_up_with(locks: int) -> Callable[[Worker], object]:
    return lambda worker: worker.ask("free", 8, locks // 8)


def _warm_up_jvm(worker: Worker, loads: Collection[Load] = FREE_LOADS) -> None:
    """Repeat all the measured loads until the JIT compiler is quiet, since it would compete with them for the cores."""
    quiet_rounds = 0
    for _ in range(MAX_WARM_UP_ROUNDS):
        before = float(worker.ask("compiled"))
        seconds = sum(float(worker.ask(*load)) for load in loads)
        is_quiet = float(worker.ask("compiled")) - before < QUIET_COMPILER * seconds
        quiet_rounds = quiet_rounds + 1 if is_quiet else 0
        if quiet_rounds == 5:
            return
    raise RuntimeError("the JIT compiler is still busy, so the figures would not be those of a warm JVM")


# For each row: how to start a worker, its peer, and how to bring it to full speed.
LANGUAGES: dict[str, tuple[clients.Start, str, Callable[[Worker], object]]] = {
    "Rust": (clients.rust, "rslock", _warm_up_with(1_600)),
    "Rust, one thread": (partial(clients.rust, threads=1), "rslock", _warm_up_with(1_600)),
    "Python, threads": (clients.python, "redis-py", _warm_up_with(400)),
    "Python, asyncio": (partial(clients.python, style="asyncio"), "redis-py", _warm_up_with(400)),
    "Node": (clients.node, "redis-semaphore", _warm_up_with(8_000)),
    "Java": (clients.java, "bare", _warm_up_jvm),
}


def free(server: Server, rounds: int) -> dict[str, str]:
    """Return the table of free locks on Redis, and the figures of it that the manual's text quotes."""
    rows = []
    quoted = {}
    for language, (launch, peer, warm_up) in LANGUAGES.items():
        with (
            launch("fencepost", server.url) as ours,
            launch("fencepost", f"{server.url}?fence=clock") as fenced,
            launch(peer, server.url) as theirs,
        ):
            for worker in (ours, fenced, theirs):
                warm_up(worker)
            loads = [measure_rates([ours, fenced, theirs], load, rounds) for load in FREE_LOADS]

        alone, eight_tasks, _ = loads
        our_ms, their_ms = (1e3 / median(alone[worker]) for worker in (ours, theirs))
        cells = [
            "{} ({})".format(*(cell(median(divide(rates[worker], rates[theirs]))) for worker in (ours, fenced)))
            for rates in loads
        ]
        rows.append([language, "bare commands" if peer == "bare" else peer, our_ms, their_ms, *cells])
        if language == "Rust":
            quoted["rust-8-tasks"] = spread(divide(eight_tasks[ours], eight_tasks[theirs]))

    quoted["java-cold-cost"] = f"{median(_cold_jvm_ms(server) for _ in range(COLD_STARTS)):.2g} ms"
    columns = ["language", "peer", "Fencepost, ms", "peer, ms", "1 task", "8 tasks", "64 tasks"]
    return {"languages": table(columns, rows), **quoted}


def _cold_jvm_ms(server: Server) -> float:
    """Return the mean time of the first locks in a new JVM."""
    with clients.java("fencepost", server.url) as worker:
        return float(worker.ask("free", 1, COLD_TURNS)) / COLD_TURNS * 1e3


def beside_curator(server: Server, rounds: int) -> str:
    """Return the rate of Java's `reentrant` divided by that of Curator's `InterProcessMutex`, over all loads."""
    ratios = []
    with clients.java("reentrant", server.url) as ours, clients.java("curator", server.url) as theirs:
        for worker in (ours, theirs):
            _warm_up_jvm(worker, CURATOR_LOADS)
        for load in CURATOR_LOADS:
            rates = measure_rates([ours, theirs], load, rounds)
            ratios.append(median(divide(rates[ours], rates[theirs])))
    return span(ratios)


def measure_rates(workers: list[Worker], load: Load, rounds: int) -> dict[Worker, list[float]]:
    """Return each worker's locks a second in each round. The order is random, so that it does not affect the result."""
    for worker in workers:
        worker.ask(*load)  # opens the connections
    rates: dict[Worker, list[float]] = {worker: [] for worker in workers}
    for _ in range(rounds):
        for worker in random.sample(workers, len(workers)):
            rates[worker].append(load.tasks * load.turns / float(worker.ask(*load)))
    return rates


def divide(ours: list[float], theirs: list[float]) -> list[float]:
    """Return the ratio within each round, which a slow phase of the machine does not change."""
    return [our / their for our, their in zip(ours, theirs)]


def contended(server: Server, rounds: int) -> dict[str, str]:
    """Return the table of one lock with work under it, and our turns divided by those of the peers."""
    contenders: dict[str, tuple[clients.Start, str, str]] = {
        "Python: Fencepost": (clients.python, "fencepost", server.url),
        "Python: Fencepost with fences": (clients.python, "fencepost", f"{server.url}?fence=clock"),
        "Python: redis-py": (clients.python, "redis-py", server.url),
        "Python: redis-py, polling every millisecond": (clients.python, "tuned", server.url),
        "Node: Fencepost": (clients.node, "fencepost", server.url),
        "Node: redis-semaphore": (clients.node, "redis-semaphore", server.url),
    }
    runs: dict[str, list[list[tuple[float, list[float]]]]] = {title: [[] for _ in LOADS] for title in contenders}
    with contextlib.ExitStack() as stack:
        teams = {
            title: [stack.enter_context(launch(library, url)) for _ in range(PROCESSES)]
            for title, (launch, library, url) in contenders.items()
        }
        for team in teams.values():
            for worker in team:
                worker.ask("free", 1, 200)
        for _ in range(rounds):
            for index, load in enumerate(LOADS):
                for title in random.sample(list(teams), len(teams)):
                    runs[title][index].append(_contend(teams[title], *load))

    turns = {title: [median(rate for rate, _ in load) for load in loads] for title, loads in runs.items()}
    rows = []
    for title, loads in runs.items():
        all_waits = [[wait for _, waits in load for wait in waits] for load in loads]
        p99 = [quantiles(waits, n=100, method="inclusive")[-1] for waits in all_waits]
        rows.append([title, *(f"{rate:.0f} ({wait:.0f} ms)" for rate, wait in zip(turns[title], p99))])

    def ratios(ours: str, theirs: str) -> str:
        each = divide(turns[ours], turns[theirs])
        least, most = f"{min(each):.1f}", f"{max(each):.1f}"
        return least if least == most else f"{least} to {most}"

    python, _, redis_py, tuned, node, semaphore = contenders
    return {
        "contended": table(["lock", *(f"work {work} ms, pause {pause} ms" for work, pause in LOADS)], rows),
        "contended-redis-py": ratios(python, redis_py),
        "contended-tuned": ratios(python, tuned),
        "contended-node": ratios(node, semaphore),
    }


def _contend(team: list[Worker], work_ms: int, pause_ms: int) -> tuple[float, list[float]]:
    """Return the turns a second of all processes, and all their waits."""
    with ThreadPoolExecutor(len(team)) as threads:
        replies = list(threads.map(lambda worker: worker.ask("contend", work_ms, pause_ms, ROUND_MS).split(), team))
    turns = sum(int(reply[0]) for reply in replies)
    return turns / ROUND_MS * 1e3, [float(wait) for reply in replies for wait in reply[1:]]


def held() -> dict[str, str]:
    """Return what 10,000 held locks cost Node, with Fencepost and with its peer."""
    costs = {}
    for library in ["fencepost", "redis-semaphore"]:
        with start("redis") as server, clients.node(library, server.url) as worker:
            percent = _hold(worker, 10_000)
            megabytes = sum(map(_resident_bytes, worker.pids())) / 1e6
        costs[f"held-{library}"] = f"{percent:.1f}% of a core and {megabytes:.0f} MB"
    return costs


def _hold(worker: Worker, count: int) -> float:
    """Return the percent of one core that the client and its service use, from the second renewal on."""
    worker.ask("hold", 50, count // 50)
    time.sleep(RENEWAL_SECONDS + 1)
    before = processor_seconds(worker.pids())
    time.sleep(RENEWAL_SECONDS)
    used = processor_seconds(worker.pids()) - before
    if float(worker.ask("hold", 0, 0)):
        raise RuntimeError("the worker has lost locks, so the figures would be wrong")
    return 100 * used / RENEWAL_SECONDS


def _resident_bytes(pid: int) -> int:
    with open(f"/proc/{pid}/statm") as counts:
        return int(counts.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
