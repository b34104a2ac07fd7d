"""Fenced transactions in each language, beside those of the last release and beside `SELECT FOR UPDATE`.

Eight tasks read and write one or two of 64 rows on PostgreSQL. The methods take turns in a random order, so a slow
phase of the machine affects all of them. Each figure is the median of the rounds, and a ratio compares within a round.
"""

from __future__ import annotations

import contextlib
import itertools
import subprocess
from collections.abc import Iterator
from functools import partial
from statistics import median
from typing import NamedTuple

from benchmark.comparison import last_release, shuffled_rounds, start_worker, today
from benchmark.languages import divide
from benchmark.servers import connect_sql, delay, start
from benchmark.tables import spread, table
from benchmark.worker import Worker, program

ROUNDS, SECONDS = 7, 1.0
ROWS = 64
COLUMNS = ["leases in", "distance, ms", "rows", "FOR UPDATE", "last release", "today", "÷ last release", "÷ FOR UPDATE"]


class Load(NamedTuple):
    """One row of a language's table."""

    store: str
    distance_ms: int
    rows: int
    database_url: str
    store_url: str


class Result(NamedTuple):
    """The transactions a second of each method, in each round."""

    load: Load
    plain: list[float]
    last: list[float]
    today: list[float]


def measure(languages: list[str], rounds: int, seconds: float) -> Iterator[tuple[str, list[Result]]]:
    """Yield the results of each language."""
    for language in languages:
        with contextlib.ExitStack() as stack:
            loads = list(_prepare(stack))
            old, new = (stack.enter_context(start_worker("fenced", language, r)) for r in (last_release(), today()))
            methods = [(new, "for-update"), (old, "fenced"), (new, "fenced")]
            runs = {(load, *way): partial(_rate, load, *way, seconds) for load in loads for way in methods}
            rates = shuffled_rounds(language, runs, rounds)
        yield language, [Result(load, *(rates[load, worker, method] for worker, method in methods)) for load in loads]


def report(results: list[Result]) -> str:
    """Return a table of one language's transactions a second."""
    rows = [
        [*load[:3], *map(median, (plain, old, new)), spread(divide(new, old)), spread(divide(new, plain))]
        for load, plain, old, new in results
    ]
    return table(COLUMNS, rows)


def summarise(results: dict[str, list[Result]]) -> str:
    """Return the manual's table, with the median and the range of the four loads at each distance."""
    rows = []
    for language, distance_ms in itertools.product(results, (0, 1)):
        near = [result for result in results[language] if result.load.distance_ms == distance_ms]
        by_last = [median(divide(result.today, result.last)) for result in near]
        by_plain = [median(divide(result.today, result.plain)) for result in near]
        rate = median(median(result.today) for result in near)
        rows.append([language.title(), distance_ms, rate, spread(by_plain), spread(by_last)])
    return table(["language", "distance, ms", "transactions a second", "÷ FOR UPDATE", "÷ last release"], rows)


def _prepare(stack: contextlib.ExitStack) -> Iterator[Load]:
    """Start the servers. Each store gets a database, since a row would reject the lower fences of the other store."""
    postgres, redis = (stack.enter_context(start(name)).url.partition("?")[0] for name in ("postgres", "redis"))
    for store, url in {"Redis": f"{redis}?fence=clock", "PostgreSQL": f"{postgres}?sslmode=disable"}.items():
        connect_sql(postgres)(f"CREATE DATABASE for_{store}")
        database = f"{postgres.rpartition('/')[0]}/for_{store.lower()}"
        execute = connect_sql(database)
        for name in ("plain_rows", "fenced_rows"):
            execute(f"CREATE TABLE {name} (id int PRIMARY KEY, n int)")
            execute(f"INSERT INTO {name} SELECT generate_series(0, {ROWS - 1}), 0")
        fence_table = ["fence-table", "--strict", "--lock", "rows/{id}", "fenced_rows"]
        subprocess.run([program("fencepost"), "-q", "--store", database, *fence_table], check=True)

        for distance_ms in (0, 1):
            urls = [stack.enter_context(delay(near, distance_ms)) for near in (database, url)]
            yield from (Load(store, distance_ms, rows, *urls) for rows in (1, 2))


# A worker serves the request `METHOD ROWS MILLISECONDS DATABASE STORE`. Until the time is over, each task picks ROWS
# rows, and adds 1 to each with a read and a write. The method is `fenced` on `fenced_rows`, or `for-update` on
# `plain_rows`. The reply is the number of transactions and their seconds. The worker keeps its connections to each URL.
def _rate(load: Load, worker: Worker, method: str, seconds: float) -> float:
    """Return the transactions a second, after checking that the table has all their updates."""
    execute = connect_sql(load.database_url)
    total = f"SELECT sum(n) FROM {'fenced_rows' if method == 'fenced' else 'plain_rows'}"
    (before,) = execute(total)
    count, elapsed = worker.ask(method, load.rows, round(seconds * 1000), load.database_url, load.store_url).split()
    (after,) = execute(total)
    if after - before != int(count) * load.rows:
        raise RuntimeError(f"{method} has made {int(count) * load.rows} updates, but the table has {after - before}")
    return int(count) / float(elapsed)
