"""The worker for `transaction_once` with psycopg, with a thread for each task. ../once.py has the protocol."""

from __future__ import annotations

import functools
import hashlib
import itertools
import json
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg

from fencepost.sql import transaction_once

MAX_TASKS = 8
PAYLOAD = "cart"
RESERVE = "INSERT INTO fencepost_requests VALUES (%s, %s, '', now() + interval '1 day') ON CONFLICT (key) DO NOTHING"
KEEP = "UPDATE fencepost_requests SET result = %s WHERE key = %s"
LOOK_UP = "SELECT result FROM fencepost_requests WHERE key = %s AND fingerprint = %s"
Connection = psycopg.Connection[Any]


@functools.cache
def _open(database: str) -> list[Connection]:
    return [psycopg.connect(database) for _ in range(MAX_TASKS)]


def _place_order(connection: Connection, number: int) -> int:
    return int(connection.execute("INSERT INTO orders VALUES (%s) RETURNING id", [number]).fetchall()[0][0])


def _once(table: str, connection: Connection, number: int) -> int:
    work = functools.partial(_place_order, connection, number)
    return transaction_once(connection, f"order/{number}", work, payload=PAYLOAD, table=table)


def _by_hand(connection: Connection, number: int) -> int:
    key, fingerprint = f"order/{number}", hashlib.sha256(PAYLOAD.encode()).digest()
    if connection.execute(RESERVE, [key, fingerprint]).rowcount == 0:
        return int(json.loads(connection.execute(LOOK_UP, [key, fingerprint]).fetchall()[0][0]))
    result = _place_order(connection, number)
    connection.execute(KEEP, [json.dumps(result).encode(), key])
    return result


def _repeat(method: Callable[[Connection, int], int], numbers: Iterator[int], end: float, db: Connection) -> list[int]:
    results = []
    while time.perf_counter() < end:
        with db.transaction():
            results.append(method(db, next(numbers)))
    return results


def _serve(threads: ThreadPoolExecutor) -> None:
    for name, tasks, first, span, duration_ms, table, database in map(str.split, sys.stdin):
        connections = _open(database)[: int(tasks)]
        method = functools.partial(_once, table) if name == "once" else _by_hand
        # Unlike a generator, threads can share this.
        numbers = itertools.cycle(range(int(first), int(first) + int(span)))
        began = time.perf_counter()
        repeat = functools.partial(_repeat, method, numbers, began + int(duration_ms) / 1e3)
        results = list(itertools.chain(*threads.map(repeat, connections)))
        print(len(results), time.perf_counter() - began, sum(results), flush=True)


if __name__ == "__main__":
    _serve(ThreadPoolExecutor(MAX_TASKS))
