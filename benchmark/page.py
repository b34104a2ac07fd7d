"""Measures the sections of the manual, and writes each figure between its marks."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterable
from importlib.metadata import version
from pathlib import Path
from statistics import median
from typing import Any

from benchmark import fleet, hot, languages, strict, transactions
from benchmark.contenders import PEERS
from benchmark.servers import STORES, Server, start
from benchmark.tables import span, table
from benchmark.worker import program

PERFORMANCE = Path("docs/concepts/performance.md")
HEADLINE = ["redis", "postgres", "mariadb", "zookeeper"]  # the stores of the README
ROUNDS = 3

Parts = dict[str, str]  # by the name in their marks


def write(parts: Parts) -> None:
    """Replace the text between `<!-- measured: NAME -->` and `<!-- end -->`."""
    for name, part in parts.items():
        marks = re.compile(f"(<!-- measured: {name} -->).*?(<!-- end -->)", re.DOTALL)
        pages = [*Path().glob("README*.md"), *Path("docs").rglob("*.md"), *Path("benchmark").rglob("*.md")]
        pages = [page for page in pages if marks.search(page.read_text())]
        if not pages:
            raise LookupError(f"no page has the mark <!-- measured: {name} -->")
        for page in pages:
            page.write_text(marks.sub(rf"\g<1>{part}\g<2>", page.read_text()))


def state_version(sections: Iterable[str]) -> None:
    """Write the version of a run of all sections. Fewer are refused for another version, so the manual mixes none."""
    if set(sections) == {"languages"}:  # which states its own
        return
    measured = _version()
    if set(sections) == set(SECTIONS):
        write({"version": measured})
    elif f"<!-- measured: version -->{measured}<!-- end -->" not in PERFORMANCE.read_text():
        sys.exit(f"the manual's figures are not those of {measured}, so nothing is measured; leave out --only")


def _version() -> str:
    build = "a debug build of " if Path(program("fencepost")).parent.name == "debug" else ""
    return f"{build}Fencepost {_run('fencepost', '--version').split()[1]}"


def _languages(rounds: int = 21) -> Parts:
    with start("redis") as server:
        return languages.free(server, rounds) | {"redis-py-version": version("redis"), "languages-version": _version()}


def _curator(rounds: int = 9) -> Parts:
    with start("zookeeper") as server:
        return {"curator": languages.beside_curator(server, rounds)}


def _contended(rounds: int = ROUNDS) -> Parts:
    with start("redis") as server:
        return languages.contended(server, rounds)


def _free() -> Parts:
    rows = {}
    for name, store in STORES.items():
        with start(name) as server:
            (alone,) = _bench(server, "--only=alone", "--seconds=2")
        times = [alone["latency"][percentile] / 1e3 for percentile in ("p50_us", "p99_us")]
        rows[name] = [store.title, *times, alone["against"][0]["ratio"]]
    return {
        "free": table(["store", "p50, ms", "p99, ms", "p50 ÷ baseline"], rows.values()),
        "headline": ", ".join(f"{rows[name][0]} {rows[name][1]:.2g} ms" for name in HEADLINE),
        "cores": str(os.cpu_count()),
    }


def _hot() -> Parts:
    rows: list[list[object]] = []
    shares = []
    for name in ["directory", "redis", "postgres", "mariadb", "mysql", "etcd", "zookeeper"]:
        with start(name) as server:
            locks = ["Fencepost", *(PEERS[server.scheme] if name in ["directory", *HEADLINE] else [])]
            alone, *crowds = _medians(server, [("Fencepost", 1), *((lock, 16) for lock in locks)])
        shares.append(crowds[0]["turns/s"] / alone["turns/s"])
        rows += [[STORES[name].title, lock, run["turns/s"], run["longest ms"]] for lock, run in zip(locks, crowds)]
    return {"hot": table(["store", "lock", "turns a second", "longest wait, ms"], rows), "hot-share": span(shares)}


def _distance() -> Parts:
    round_trips = []
    for name in ["redis", "postgres"]:
        with start(name) as server:
            (repeated,) = _medians(server, [("Fencepost", 4)], round_trip_ms=2)
            # The run also queues 1,000 waiters at once, which can take longer than the default timeout.
            patient = Server(f"{server.url}?timeout=30s")
            outcomes = _bench(patient, "--only=handover", "--distance=2ms", "--seconds=4")
        single = next(outcome["against"][0] for outcome in outcomes if outcome["size"] == 1)
        round_trips += [single["ratio"], 1e6 / repeated["turns/s"] / single["latency"]["p50_us"]]
    return {"distance": span(round_trips)}


def _transfers() -> Parts:
    with start("redis") as redis, start("postgres") as postgres:
        *_, sixteen = _bench(redis, "--only=transfers", f"--beside={postgres.url}", "--seconds=180")
    if sixteen["notes"]:
        raise RuntimeError(sixteen["notes"])  # too few transfers
    return {
        f"transfers-{way}": span(1 / each["by_lock"] for each in sixteen["transfers"] if each["way"] == way)
        for way in ["script", "for_update", "statement"]
    }


def _transactions() -> Parts:
    with start("postgres") as server:
        return {"transactions": transactions.report(server.url)}


def _strict() -> Parts:
    return {"strict": strict.report(["postgres", "mariadb", "mysql"])}


def _crash() -> Parts:
    report = json.loads(_run("fencepost", "--json", "lab", "measure", "crash", "--store=redis", f"--trials={ROUNDS}"))
    medians = {killed: time for _, killed, time, *_ in report["rows"]}
    run, library = medians["run: fencepost"], medians["library: before a waiter"]
    return {"crash-run": run, "crash-library": library}


def _failover() -> Parts:
    report = json.loads(_run("fencepost", "--json", "lab", "measure", "failover", "--trials=10"))
    rows: dict[str, list[int]] = {}
    for load, _guard, losing, *_ in report["rows"]:
        rows.setdefault(load, []).append(int(losing.removesuffix(" of 10")))
    text = "{} of 10 failovers by default, in {} with `WAIT 1`, and in {} with `min-replicas-to-write 1`"
    busy, behind = rows["50 clients"], rows["1 client, replicas 100 ms behind"]
    return {"failover-busy": text.format(*busy), "failover-behind": text.format(*behind)}


def _fleet() -> Parts:
    return {"fleet": fleet.report({store: fleet.measure(store) for store in fleet.DEFAULT_CONNECTIONS})}


# These take the number of rounds.
WITH_ROUNDS = ["languages", "curator", "contended"]
SECTIONS: dict[str, Callable[..., Parts]] = {
    "languages": _languages,
    "curator": _curator,
    "contended": _contended,
    "held": languages.held,
    "free": _free,
    "hot": _hot,
    "distance": _distance,
    "transfers": _transfers,
    "transactions": _transactions,
    "strict": _strict,
    "crash": _crash,
    "failover": _failover,
    "fleet": _fleet,
}


def _medians(server: Server, runs: list[tuple[str, int]], round_trip_ms: float = 0) -> list[hot.Figures]:
    """Measure one lock with each contender and number of processes. They alternate, so a slow phase affects all."""
    load = "one lock"
    rounds = [[hot.measure(server, *run, [load], 0.7, round_trip_ms)[load] for run in runs] for _ in range(ROUNDS)]
    return [{name: median(figures[name] for figures in run) for name in run[0]} for run in zip(*rounds)]


def _bench(server: Server, *options: str) -> Any:
    return json.loads(_run("fencepost", "--json", "--store", server.url, "bench", *options))["outcomes"]


def _run(name: str, *arguments: str) -> str:
    return subprocess.check_output([program(name), *arguments], text=True)
