"""Orders with `transaction_once` in each language, beside hand-written SQL and the last release.

The table has a million keys. By hand, an order with a new key is `INSERT … ON CONFLICT DO NOTHING`, the work, and an
`UPDATE` for the result, and a repeat is that `INSERT` and a `SELECT`. The methods take turns in a random order, so a
slow phase of the machine affects all of them. Each figure is the median of the rounds, and a ratio compares within a
round.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import random
import sys
from collections.abc import Callable, Iterator
from functools import partial
from statistics import median
from typing import Any, NamedTuple

import psycopg

from benchmark.comparison import last_release, shuffled_rounds, start_worker, today
from benchmark.languages import divide
from benchmark.servers import connect_sql, start
from benchmark.tables import spread, table
from benchmark.worker import Worker
from fencepost.sql import create_once_table

ROUNDS, SECONDS = 7, 1.0
KEYS = 1_000_000
TASKS = (1, 8)
COLUMNS = ["language", "tasks", "new keys a second", "÷ by hand", "repeats a second", "÷ by hand", "÷ last release"]
# None of these keys expires during the run.
FILL = """
    INSERT INTO {table} SELECT 'order/' || id, sha256('cart'), convert_to(id::text, 'UTF8'),
        now() + interval '1 day'
    FROM generate_series(0, {keys} - 1) AS id
"""


class Run(NamedTuple):
    """One way to place orders."""

    method: str  # "once", "by-hand" or "last", which is `once` with the last release's client
    has_new_keys: bool
    tasks: int


class Result(NamedTuple):
    """The orders a second of each run of one language, in each round."""

    language: str
    rates: dict[Run, list[float]]


def measure(languages: list[str], rounds: int, seconds: float, keys: int) -> Iterator[Result]:
    """Yield the result of each language. It raises if an order is doubled or missing."""
    with start("postgres") as server:
        shop = _Shop(server.url, keys, seconds)
        for language in languages:
            with contextlib.ExitStack() as stack:
                workers = dict.fromkeys(
                    ["once", "by-hand"], stack.enter_context(start_worker("once", language, today()))
                )
                if _has_last_release(language):
                    workers["last"] = stack.enter_context(start_worker("once", language, last_release()))
                runs = itertools.starmap(Run, itertools.product(workers, (True, False), TASKS))
                rates = {run: partial(shop.rate, workers[run.method], run) for run in runs if run[:2] != ("last", True)}
                yield Result(language, shuffled_rounds(language, rates, rounds))


def report(results: list[Result]) -> str:
    """Return the manual's table."""
    rows = []
    for (language, rates), tasks in itertools.product(results, TASKS):
        new, repeats = (rates[Run("once", has_new_keys, tasks)] for has_new_keys in (True, False))
        new_by_hand, repeats_by_hand = (rates[Run("by-hand", has_new_keys, tasks)] for has_new_keys in (True, False))
        last = rates.get(Run("last", False, tasks), [])
        of_new = [median(new), spread(divide(new, new_by_hand))]
        of_repeats = [median(repeats), spread(divide(repeats, repeats_by_hand)), spread(divide(repeats, last))]
        rows.append([language.title(), tasks, *of_new, *of_repeats])
    return table(COLUMNS, rows)


def _has_last_release(language: str) -> bool:
    """Its worker for Rust and its module for Python need a build, so they are measured only if they are there."""
    built = {"python": "lib_native.so", "rust": "once"}.get(language)
    if built and not os.path.exists(path := f"{last_release().programs}/{built}"):
        print(f"{language}: the last release is left out, since {path} is missing", file=sys.stderr)
        return False
    return True


class _Shop:
    """The tables, on which all methods and languages place their orders."""

    def __init__(self, url: str, keys: int, seconds: float) -> None:
        self._url = url.partition("?")[0]
        self._execute: Callable[..., Any] = connect_sql(url)
        self._stored = self._next_key = keys
        self._milliseconds = round(seconds * 1000)

        # With this collation, 0.3.0 can use the index through every driver, so the comparison is with its best.
        columns = 'key text COLLATE "C" PRIMARY KEY, fingerprint bytea, result bytea NOT NULL, kept_until timestamptz'
        self._execute(f"CREATE TABLE last_requests ({columns} NOT NULL)")
        self._execute("CREATE INDEX ON last_requests (kept_until)")
        with psycopg.connect(self._url) as connection:
            create_once_table(connection)
        for name in ("fencepost_requests", "last_requests"):
            self._execute(FILL.format(table=name, keys=keys))
        self._execute("CREATE TABLE orders (id int NOT NULL)")  # without a unique key, which would hide a duplicate
        self._execute("VACUUM ANALYZE")
        self._execute("CHECKPOINT")

    # A worker serves the request `METHOD TASKS FIRST COUNT MILLISECONDS TABLE DATABASE`, where the method is `once` or
    # `by-hand`. Until the time is over, the tasks take the numbers from FIRST on, and begin again after COUNT of them.
    # For each, a task commits the key `order/NUMBER` with the payload "cart". The work inserts the number into
    # `orders`, and returns it. The reply is the number of transactions, their seconds, and the sum of their results.
    def rate(self, worker: Worker, run: Run) -> float:
        """Return the transactions a second, after checking that each new key has one order, and no repeat has any."""
        # Repeats begin anywhere in the first half of the stored keys.
        first = self._next_key if run.has_new_keys else random.randrange(self._stored // 2)
        span = 2**30 if run.has_new_keys else self._stored // 2
        method, name = ("once", "last_requests") if run.method == "last" else (run.method, "fencepost_requests")
        count, elapsed, total = worker.ask(method, run.tasks, first, span, self._milliseconds, name, self._url).split()

        numbers = [first + turn % span for turn in range(int(count))]
        (placed,) = self._execute("SELECT ARRAY(SELECT id FROM orders ORDER BY id)")
        if placed != (numbers if run.has_new_keys else []) or int(total) != sum(numbers):
            raise RuntimeError(f"{run} has doubled or lost an order: {count} transactions placed {len(placed)}")
        self._execute("TRUNCATE orders")
        self._next_key += len(placed)
        return len(numbers) / float(elapsed)
