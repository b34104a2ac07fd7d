"""The throughput of today's code beside that of earlier commits, by default the last release.

The programs take turns at `fencepost bench` on the same server, so a slow phase of the machine affects all of them.
Each figure is the median of the rounds. The baseline is the store's bare commands, or `SELECT FOR UPDATE` for
transfers. Where the last column is below 1, today's code is slower.

Up to 0.1.3, `bench` times transfers with cold clients and two more statements under the lock. So those programs look
slower at transfers than they are.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from statistics import median
from typing import Any, NamedTuple

from benchmark.servers import STORES, Server, connect_sql, start
from benchmark.tables import spread, table
from benchmark.worker import program

# The store, and the work of `fencepost bench` with its seconds.
SECTIONS = {
    "redis": ("redis", "tasks", 3),
    "postgres": ("postgres", "tasks", 3),
    "directory": ("directory", "tasks", 3),
    "transfers": ("postgres", "transfers", 12),
}
TODAY = "today"


class Rate(NamedTuple):
    """The throughput of one load in one round."""

    per_second: float
    by_baseline: float


Round = dict[str, Rate]  # by the title of the load


def report(commits: list[str], sections: list[str], rounds: int) -> Iterator[str]:
    """Yield a table for each section. A commit that is given as `COMMIT=PROGRAM` is not built."""
    programs = dict(map(_find_program, commits)) | {TODAY: program("fencepost")}
    for section in sections:
        store, work, seconds = SECTIONS[section]
        bench = ["--json", "bench", f"--only={work}", f"--seconds={seconds}"]
        runs: dict[str, list[Round]] = {name: [] for name in programs}
        with start(store) as server:
            commands = [(name, _prepare(server, path, n)) for n, (name, path) in enumerate(programs.items())]
            for number in range(rounds):
                print(f"{section}: round {number + 1} of {rounds}", file=sys.stderr)
                first = number % len(commands)
                for name, command in commands[first:] + commands[:first]:
                    printed = subprocess.check_output([*command, *bench])
                    runs[name].append(dict(read_rates(json.loads(printed))))
        yield table([STORES[store].title, "program", "a second", "÷ baseline", "today ÷ program"], compare(runs))


def read_rates(report: Any) -> Iterator[tuple[str, Rate]]:
    """Yield the loads of a report of `fencepost bench`. All releases have these fields."""
    for outcome in report["outcomes"]:
        tasks = outcome["size"]
        if outcome["work"] == "tasks":
            yield f"free locks, {tasks} at once", Rate(outcome["per_second"], outcome["against"][0]["ratio"])
        elif tasks == 16:
            ways = {(way["way"], way["accounts"]): way for way in outcome["transfers"]}
            for accounts in (2, 64):
                rate = Rate(ways["lock", accounts]["per_second"], 1 / ways["for_update", accounts]["by_lock"])
                yield f"transfers, {tasks} tasks, 2 of {accounts} accounts", rate


def compare(runs: dict[str, list[Round]]) -> Iterator[list[object]]:
    """Yield a row for each load and program. The last column compares runs of the same round."""
    for load in runs[TODAY][0]:
        today = [run[load] for run in runs[TODAY]]
        for name, rounds in runs.items():
            rates = [run[load] for run in rounds]
            gains = (ours.per_second / theirs.per_second for ours, theirs in zip(today, rates))
            yield [load, name, *map(median, zip(*rates)), "" if name == TODAY else spread(gains)]


def _find_program(commit: str) -> tuple[str, str]:
    name, _, path = commit.partition("=")
    if not path:
        built = subprocess.run(["scripts/packaging/build-commit", name, "release"], stdout=subprocess.PIPE, text=True)
        return name, built.stdout.strip() or sys.exit(f"could not build {name}")
    if not os.path.isabs(path) or not os.access(path, os.X_OK):
        sys.exit(f"{commit}: give the absolute path of a program")
    return name, path


def _prepare(server: Server, path: str, number: int) -> list[str]:
    """Return the start of a program's command line. On PostgreSQL, it gets a database with its own functions."""
    command = [path, "--store"]
    if server.scheme != "postgres":
        return [*command, server.url]
    connect_sql(server.url)(f"CREATE DATABASE program_{number}")
    command.append(f"{server.url.rpartition('/')[0]}/program_{number}")
    subprocess.run([*command, "migrate"], check=True)
    return command
