"""The server's processor time for writes to a plain and to a strict table. Commits are not included."""

from __future__ import annotations

import subprocess
from statistics import median

from benchmark.servers import STORES, Server, connect_sql, processor_seconds, start
from benchmark.tables import table
from benchmark.worker import program

ROUNDS = 7
TABLES = ["plain", "strict_rows"]

# The statements of a transaction, and the number of rows that they write.
WRITES = {
    "update one row": ([f"UPDATE TABLE SET n = n + 1 WHERE id = {row}" for row in range(300)], 300),
    "update 1,000 rows in one statement": (["UPDATE TABLE SET n = n + 1"], 1000),
    "delete or insert one row": (
        [
            statement
            for row in range(150)
            for statement in (f"DELETE FROM TABLE WHERE id = {row}", f"INSERT INTO TABLE (id, n) VALUES ({row}, 0)")
        ],
        300,
    ),
}


def report(stores: list[str], rounds: int = ROUNDS) -> str:
    """Return a table of microseconds for each row, as the median of several transactions."""
    rows = []
    for store in stores:
        with start(store) as server:
            rows += [[STORES[store].title, write, *times] for write, times in zip(WRITES, _measure(server, rounds))]
    return table(["server", "write", "plain table", "strict table"], rows)


def _measure(server: Server, rounds: int) -> list[list[float]]:
    execute = connect_sql(server.url)
    for name in TABLES:
        execute(f"CREATE TABLE {name} (id INT PRIMARY KEY, n INT)")
        execute(f"INSERT INTO {name} VALUES {', '.join(f'({row}, 0)' for row in range(1000))}")
    subprocess.run(
        [program("fencepost"), "-q", "--store", server.url, "fence-table", "--strict", TABLES[1]], check=True
    )

    def transaction(name: str, statements: list[str]) -> float:
        execute("BEGIN")
        execute(f"{'CALL' if server.scheme == 'mysql' else 'SELECT'} fencepost_add_fence('a', 1)")
        pids = server.pids()
        before = processor_seconds(pids)
        for statement in statements:
            execute(statement.replace("TABLE", name))
        used = processor_seconds(pids) - before
        execute("COMMIT")
        return used

    medians = []
    for statements, rows in WRITES.values():
        times = [[transaction(name, statements) * 1e6 / rows for name in TABLES] for _ in range(rounds)]
        medians.append([median(column) for column in zip(*times)])
    return medians
