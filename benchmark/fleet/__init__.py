"""A fleet of clients in a database that it shares with an application. It judges by counts, at N and at 10 N."""

from __future__ import annotations

import multiprocessing
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from typing import NamedTuple

from benchmark.fleet.load import Counts, Size, run
from benchmark.servers import STORES
from benchmark.tables import table

DEFAULT_CONNECTIONS = {"postgres": 100, "mariadb": 151}

FULL = Size(clients=7, old_names=100_000, turns=400, keys=500, waiters=100, pooled_clients=100)
SMALL = Size(clients=2, old_names=2000, turns=20, keys=100, waiters=3, pooled_clients=0)
# Room for the application, and for one connection of each small client but not for two.
SMALL_CONNECTIONS = 52
# The service reads up to 10,000 names twice, to learn that a store is large. This is a take's share of these buffers.
CHECK = 160


class Row(NamedTuple):
    """One count of the table."""

    title: str
    limit: Callable[[float], float] | None  # for both sizes, from the count at N
    in_words: str = ""


def _at_most(limit: float) -> tuple[Callable[[float], float], str]:
    return lambda _: limit, f"{limit:,}"


ROWS = {
    "refused": Row("refused logins of the application", *_at_most(0)),
    "lost": Row("leases lost in the restart and the deployment", *_at_most(0)),
    "failed": Row("acquisitions that failed", *_at_most(0)),
    "connections": Row("connections while each client holds a lock", None),
    "idle connections": Row("connections for each idle client", *_at_most(1)),
    "idle statements": Row("statements a second of all idle clients", *_at_most(0)),
    "pooled statements": Row("the same behind PgBouncer", *_at_most(0)),
    "turn": Row("buffers for one of the last contended turns beside the snapshot", *_at_most(1500)),
    "take": Row(
        "buffers for a take and release through `serve`",
        lambda at_n: 1.5 * at_n + CHECK,
        f"{CHECK} plus 1.5 times the count at N",
    ),
    "rows": Row("most rows in a table under the stream of keys", *_at_most(750)),
    "memory": Row("memory of `serve` with its waiters, MB", *_at_most(100)),
    "traffic": Row("traffic for each of these waiters, KB", lambda at_n: 2 * at_n, "twice the count at N"),
}


def measure(store: str, *, small: bool = False) -> list[Counts]:
    """Run the load at N and at 10 N. The small form runs both at once, since it mostly waits."""
    size = SMALL if small else FULL
    connections = SMALL_CONNECTIONS if small else DEFAULT_CONNECTIONS[store]
    # Each run forks its clients, so it begins in a process without threads.
    with ProcessPoolExecutor(2 if small else 1, multiprocessing.get_context("spawn")) as pool:
        runs = [pool.submit(run, store, size.times(factor), connections) for factor in (1, 10)]
        return [each.result() for each in runs]


def excesses(runs: list[Counts]) -> list[str]:
    """Describe the counts that are above their limits."""
    return [
        f"{row.title}: {counts[name]:,.1f} is more than {row.limit(runs[0][name]):,.1f}"
        for counts in runs
        for name, row in ROWS.items()
        if row.limit and name in counts and counts[name] > row.limit(runs[0][name])
    ]


def report(runs: dict[str, list[Counts]]) -> str:
    """Return the table for the runs of some stores."""
    columns = [f"{STORES[store].title}, {size}" for store in runs for size in ("N", "10 N")]
    everything = [counts for both in runs.values() for counts in both]
    rows = (
        [row.title, *(round(counts[name], 1) if name in counts else "" for counts in everything), row.in_words]
        for name, row in ROWS.items()
    )
    return table(["count", *columns, "limit"], rows)
