"""Fenced transactions in each language, beside those of the last release and beside `SELECT FOR UPDATE`.

Eight tasks read and write one or two of 64 rows on PostgreSQL. The methods take turns in a random order, so a slow
phase of the machine affects all of them. Each figure is the median of the rounds, and a ratio compares within a round.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import random
import subprocess
import sys
from collections.abc import Callable, Iterator
from statistics import median
from typing import NamedTuple

from benchmark.clients import WORKERS, java_class_path, node_project
from benchmark.languages import divide
from benchmark.servers import connect_sql, delay, start
from benchmark.tables import spread, table
from benchmark.worker import Worker, program

ROUNDS, SECONDS = 7, 1.0
ROWS = 64
COLUMNS = ["leases in", "distance, ms", "rows", "FOR UPDATE", "last release", "today", "÷ last release", "÷ FOR UPDATE"]


class Release(NamedTuple):
    """Where a worker finds its client."""

    source: str
    programs: str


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


# A worker serves the request `METHOD ROWS MILLISECONDS DATABASE STORE`. Until the time is over, each task picks ROWS
# rows, and adds 1 to each with a read and a write. The method is `fenced` on `fenced_rows`, or `for-update` on
# `plain_rows`. The reply is the number of transactions and their seconds. The worker keeps its connections to each URL.
def _node(release: Release) -> list[str]:
    return ["node", f"{node_project(release.source).name}/fenced.mjs", f"{release.programs}/fencepost"]


def _python(release: Release) -> list[str]:
    # Today's package is already on the path.
    path = [] if release.source == "." else ["env", f"PYTHONPATH={release.source}/python"]
    return [*path, sys.executable, str(WORKERS / "fenced_worker.py")]


def _java(release: Release) -> list[str]:
    class_path = java_class_path("FencedWorker", ["postgresql", "HikariCP", "slf4j-api", "slf4j-nop"], release.source)
    return ["java", "-cp", class_path, "FencedWorker", f"{release.programs}/fencepost"]


def _rust(release: Release) -> list[str]:
    return [f"{release.programs}/fenced"]


LANGUAGES: dict[str, Callable[[Release], list[str]]] = {"node": _node, "python": _python, "java": _java, "rust": _rust}


def measure(languages: list[str], rounds: int, seconds: float) -> Iterator[tuple[str, list[Result]]]:
    """Yield the results of each language."""
    releases = [Release(os.environ["LAST_SOURCE"], program("last")), Release(".", program(""))]
    for language in languages:
        with contextlib.ExitStack() as stack:
            loads = list(_prepare(stack))
            last, today = (stack.enter_context(contextlib.closing(Worker(LANGUAGES[language](r)))) for r in releases)
            methods = [(today, "for-update"), (last, "fenced"), (today, "fenced")]
            rates: dict[tuple[Load, Worker, str], list[float]] = {(load, *way): [] for load in loads for way in methods}
            untimed = 3 if language == "java" else 1  # Java's compiler needs longest
            for number in range(untimed + rounds):
                print(f"{language}: round {number + 1} of {untimed + rounds}", file=sys.stderr)
                for run in random.sample(list(rates), len(rates)):
                    rates[run].append(_rate(*run, seconds))

        timed = {run: measured[untimed:] for run, measured in rates.items()}
        yield language, [Result(load, *(timed[load, worker, method] for worker, method in methods)) for load in loads]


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
