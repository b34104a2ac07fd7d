"""The worker for fenced transactions with psycopg, with a thread for each task. ../fenced.py has the protocol."""

from __future__ import annotations

import functools
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg

import fencepost
from fencepost import sql

TASKS = 8
ROWS = 64
Connection = psycopg.Connection[Any]


@functools.cache
def _open(database: str, store: str) -> tuple[list[Connection], fencepost.Locks]:
    return [psycopg.connect(database) for _ in range(TASKS)], fencepost.open(store, fenced=True)


def _increment(cursor: Any, table: str, ids: list[int], locking: str = "") -> None:
    for key in ids:
        (n,) = cursor.execute(f"SELECT n FROM {table} WHERE id = %s {locking}", [key]).fetchone()
        cursor.execute(f"UPDATE {table} SET n = %s WHERE id = %s", [n + 1, key])


def _repeat(method: str, rows: int, end: float, locks: fencepost.Locks, connection: Connection) -> int:
    count = 0
    while time.perf_counter() < end:
        ids = sorted(random.sample(range(ROWS), rows))
        if method == "fenced":
            named = {f"rows/{key}": sql.Rows("fenced_rows", id=key) for key in ids}
            request = locks.lock(f"rows/{ids[0]}") if rows == 1 else locks.several(named)
            with sql.fenced(connection, request, named) as cursor:
                _increment(cursor, "fenced_rows", ids)
        else:
            _increment(connection.cursor(), "plain_rows", ids, "FOR UPDATE")
            connection.commit()
        count += 1
    return count


def _serve(threads: ThreadPoolExecutor) -> None:
    for method, rows, duration_ms, database, store in map(str.split, sys.stdin):
        connections, locks = _open(database, store)
        began = time.perf_counter()
        repeat = functools.partial(_repeat, method, int(rows), began + int(duration_ms) / 1e3, locks)
        print(sum(threads.map(repeat, connections)), time.perf_counter() - began, flush=True)


if __name__ == "__main__":
    _serve(ThreadPoolExecutor(TASKS))
