"""Starts the workers for transactions in each language, today's or the last release's, and lets them take turns."""

from __future__ import annotations

import contextlib
import os
import random
import sys
from collections.abc import Callable, Mapping
from typing import NamedTuple, TypeVar

from benchmark.clients import WORKERS, java_class_path, node_project
from benchmark.worker import Worker, program

LANGUAGES = ["node", "python", "java", "rust"]
JARS = ["postgresql", "HikariCP", "slf4j-api", "slf4j-nop"]

Run = TypeVar("Run")


class Release(NamedTuple):
    """Where a worker finds its client."""

    source: str
    programs: str


def today() -> Release:
    """Return the code of this checkout."""
    return Release(".", program(""))


def last_release() -> Release:
    """Return the code that `scripts/measure` has unpacked."""
    return Release(os.environ["LAST_SOURCE"], program("last"))


def start_worker(call: str, language: str, release: Release) -> contextlib.closing[Worker]:
    """Start the worker for `fenced` or `once`. Those for Node and Java get the program, in case they need a store."""
    service = f"{release.programs}/fencepost"
    if language == "node":
        command = ["node", f"{node_project(release.source).name}/{call}.mjs", service]
    elif language == "python":
        # Today's package is already on the path.
        path = [] if release.source == "." else ["env", f"PYTHONPATH={release.source}/python"]
        command = [*path, sys.executable, str(WORKERS / f"{call}_worker.py")]
    elif language == "java":
        worker = f"{call.title()}Worker"
        command = ["java", "-cp", java_class_path(worker, JARS, release.source), worker, service]
    else:
        command = [f"{release.programs}/{call}"]
    return contextlib.closing(Worker(command))


def shuffled_rounds(language: str, runs: Mapping[Run, Callable[[], float]], rounds: int) -> dict[Run, list[float]]:
    """Return what each run has measured in each round, after a warm-up. Each round has another order."""
    untimed = 3 if language == "java" else 1  # Java's compiler needs longest
    rates: dict[Run, list[float]] = {run: [] for run in runs}
    for number in range(untimed + rounds):
        print(f"{language}: round {number + 1} of {untimed + rounds}", file=sys.stderr)
        for run in random.sample(list(runs), len(runs)):
            rates[run].append(runs[run]())
    return {run: measured[untimed:] for run, measured in rates.items()}
