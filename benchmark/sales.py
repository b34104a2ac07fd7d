"""Sales in Rust with sqlx: under row locks, and with a lease and `fenced`. The worker is in benchmark/rust."""

from __future__ import annotations

import subprocess
from statistics import median

from benchmark.servers import connect_sql, delay
from benchmark.tables import spread, table
from benchmark.worker import program
from fencepost import sql

ROUNDS = 5
ITEMS = 64
BASELINE = "SELECT FOR UPDATE"
METHODS = [BASELINE, "lease and fenced"]


def report(database: str, store: str) -> str:
    """Return a table. The methods take turns in each round, so that a change of the machine's speed hits them all."""
    execute = connect_sql(database)
    execute("CREATE TABLE sales (item int)")
    for name in ("plain_items", "fenced_items"):
        execute(f"CREATE TABLE {name} (id int PRIMARY KEY, sold bigint)")
        execute(f"INSERT INTO {name} SELECT generate_series(1, {ITEMS}), 0")
    for statement in sql.install_statements("postgresql", "fenced_items", lock="items/{id}"):
        execute(statement)

    rows: dict[str, list[object]] = {method: [method] for method in METHODS}
    for distance in (0, 1):
        with delay(database, distance) as far_database, delay(store, distance) as far_store:
            rates = [{method: _rate(method, far_database, far_store) for method in rows} for _ in range(ROUNDS)]
        for method, row in rows.items():
            row.append(median(rate[method] for rate in rates))
            row.append(spread(rate[method] / rate[BASELINE] for rate in rates))

    sold = execute("SELECT sum(a.sold + b.sold) FROM plain_items AS a JOIN fenced_items AS b USING (id)")
    if sold != execute("SELECT count(*) FROM sales"):
        raise RuntimeError("an item has lost an update")
    return table(["method", "sales a second", "÷ FOR UPDATE", "with 1 ms of distance", "÷ FOR UPDATE"], rows.values())


def _rate(method: str, database: str, store: str) -> float:
    urls = [database] if method == BASELINE else [database, store]
    return float(subprocess.check_output([program("sales"), *urls], timeout=60))
