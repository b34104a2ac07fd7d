"""Measures the sections of the manual, and writes each figure between its marks."""

from __future__ import annotations

import itertools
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

from benchmark import chart, fleet, hot, instructions, languages, strict, transactions
from benchmark.contenders import PEERS
from benchmark.servers import STORES, Server, start
from benchmark.tables import table
from benchmark.worker import program

PERFORMANCE = Path("docs/concepts/performance.md")
HEADLINE = ["redis", "postgres", "mariadb", "zookeeper"]  # the stores of the README and of the chart
ROUNDS = 3

WAYS = {
    "lock": "Fencepost lock, read, write",
    "watch": "`WATCH`, read, `EXEC`",
    "compare_and_set": "read, compare and set",
    "script": "one script",
    "version": "read, write if unchanged",
    "for_update": "`SELECT FOR UPDATE`, write",
    "statement": "one statement",
}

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
        return languages.free(server, rounds) | {"redis-py-version": version("redis")}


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
    costs = ["flushes", "statements", "server wake-ups"]
    ours: list[list[object]] = []
    others: list[list[object]] = []
    for name in ["directory", "redis", "redis-always", "postgres", "mariadb", "mysql", "etcd", "zookeeper"]:
        title = STORES[name].title
        with start(name) as server:
            peers = PEERS[server.scheme] if name in ["directory", *HEADLINE] else []
            runs = [("Fencepost", 1), ("Fencepost", 16), *((peer, 16) for peer in peers)]
            alone, crowd, *theirs = _medians(server, runs)
        rates = [alone["turns/s"], crowd["turns/s"], crowd["turns/s"] / alone["turns/s"]]
        ours.append([title, *rates, crowd["longest ms"], *(round(crowd[c], 1) if c in crowd else "" for c in costs)])
        others += [[title, peer, run["turns/s"], run["longest ms"]] for peer, run in zip(peers, theirs)]
    return {
        "hot": table(["store", "1 process", "16 processes", "16 ÷ 1", "longest wait, ms", *costs], ours),
        "peers": table(["store", "lock", "16 processes", "longest wait, ms"], others),
    }


def _chart() -> Parts:
    rows: dict[str, dict[str, chart.Panel]] = {}
    for name in HEADLINE:
        panels = rows[STORES[name].title] = {}
        with start(name) as server:
            contenders = ["Fencepost", *PEERS[server.scheme]]
            for distance, count, contender in itertools.product([0, 0.5], chart.PROCESSES, contenders):
                for load, figures in hot.measure(server, contender, count, list(hot.LOADS), 0.4, distance).items():
                    panel = panels.setdefault(f"{load}, {f'{distance} ms' if distance else 'loopback'}", {})
                    panel.setdefault(contender, []).append(figures["turns/s"])
    Path("docs/pictures/hot-locks.svg").write_text(chart.draw(rows))
    return {}


def _distance() -> Parts:
    rows = []
    for name in ["redis", "postgres"]:
        with start(name) as server:
            (repeated,) = _medians(server, [("Fencepost", 4)], round_trip_ms=2)
            # The run also queues 1,000 waiters at once, which can take longer than the default timeout.
            patient = Server(f"{server.url}?timeout=30s")
            outcomes = _bench(patient, "--only=handover", "--distance=2ms", "--seconds=4")
        single = next(outcome["against"][0] for outcome in outcomes if outcome["size"] == 1)
        rows.append([STORES[name].title, single["ratio"], 1e6 / repeated["turns/s"] / single["latency"]["p50_us"]])
    return {"distance": table(["store", "one waiter", "hot lock, 4 processes"], rows)}


def _instructions() -> Parts:
    with start("redis") as server:
        return {"instructions": instructions.report(server)}


def _transfers() -> Parts:
    with start("redis") as redis, start("postgres") as postgres:
        *_, sixteen = _bench(redis, "--only=transfers", f"--beside={postgres.url}", "--seconds=180")
    if sixteen["notes"]:
        raise RuntimeError(sixteen["notes"])  # too few transfers
    rows: dict[tuple[str, str], list[float]] = {}
    for transfer in sixteen["transfers"]:
        if transfer["way"] != "bare":  # which loses updates
            rows.setdefault((transfer["store"], WAYS[transfer["way"]]), []).append(transfer["per_second"])
    rows["PostgreSQL", "Fencepost lock ÷ `FOR UPDATE`"] = [
        1 / transfer["by_lock"] for transfer in sixteen["transfers"] if transfer["way"] == "for_update"
    ]
    columns = ["store", "method", "2 accounts", "64 accounts"]
    return {"transfers": table(columns, ([*way, *rates] for way, rates in rows.items()))}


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
    columns = ["load", "default", "`WAIT 1`", "`min-replicas-to-write 1`"]
    return {"failover": table(columns, ([load, *counts] for load, counts in rows.items()))}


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
    "instructions": _instructions,
    "transfers": _transfers,
    "transactions": _transactions,
    "strict": _strict,
    "crash": _crash,
    "failover": _failover,
    "fleet": _fleet,
    "chart": _chart,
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
