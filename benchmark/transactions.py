"""Transfers between 64 accounts with psycopg: under row locks, under `transaction_lock`, and under a lease."""

from __future__ import annotations

import contextlib
import math
import multiprocessing
import random
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator
from statistics import median, mode
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import psycopg

import fencepost
from benchmark.tables import spread, table
from fencepost import sql

ACCOUNTS = 64
WARM_UP = 50  # untimed transfers of each client
TIMED = 1000  # the fewest timed transfers of a method, in all rounds together
CLIENTS, ROUNDS, SECONDS = 8, 3, 2.0
Connection = psycopg.Connection[Any]
Method = Callable[[Connection, fencepost.Locks, int, int], None]


def _move(cursor: Any, accounts: str, source: int, target: int, locking: str = "") -> None:
    cursor.execute(f"SELECT id, balance FROM {accounts} WHERE id IN (%s, %s) ORDER BY id {locking}", [source, target])
    balances = dict(cursor.fetchall())
    for key, change in ((source, -1), (target, 1)):
        cursor.execute(f"UPDATE {accounts} SET balance = %s WHERE id = %s", [balances[key] + change, key])


def _for_update(connection: Connection, _locks: fencepost.Locks, source: int, target: int) -> None:
    _move(connection.cursor(), "plain_accounts", source, target, "FOR UPDATE")
    connection.commit()


def _in_transaction(wait: float | None) -> Method:
    def transfer(connection: Connection, _locks: fencepost.Locks, source: int, target: int) -> None:
        sql.transaction_lock(connection, [f"accounts/{source}", f"accounts/{target}"], wait=wait)
        _move(connection.cursor(), "plain_accounts", source, target)
        connection.commit()

    return transfer


def _leased(connection: Connection, locks: fencepost.Locks, source: int, target: int) -> None:
    rows = {f"accounts/{key}": sql.Rows("fenced_accounts", id=key) for key in (source, target)}
    with locks.several(rows) as both, sql.fenced(connection, both, rows) as cursor:
        _move(cursor, "fenced_accounts", source, target)


METHODS: dict[str, Method] = {
    "SELECT FOR UPDATE": _for_update,
    "transaction_lock": _in_transaction(None),
    "transaction_lock with wait": _in_transaction(30),
    "several and fenced": _leased,
}


class Cost(NamedTuple):
    """What one piece of work needs of the server."""

    round_trips: int
    transaction_ids: int  # one for each transaction or savepoint that has written


def report(url: str, clients: int = CLIENTS, rounds: int = ROUNDS, seconds: float = SECONDS) -> str:
    """Return a table. The methods take turns in each round, so that a change of the machine's speed hits them all."""
    least = math.ceil(TIMED / rounds / clients)
    with accounts(url):
        costs = {name: count(url, method) for name, method in METHODS.items()}
        rates = [{name: _rate(url, name, clients, seconds, least) for name in METHODS} for _ in range(rounds)]
    rows = [
        [
            name,
            *map(str, cost),
            median(rate[name] for rate in rates),
            spread(rate[name] / rate["SELECT FOR UPDATE"] for rate in rates),
        ]
        for name, cost in costs.items()
    ]
    return table(["method", "round trips", "transaction ids", "transfers a second", "÷ FOR UPDATE"], rows)


@contextlib.contextmanager
def accounts(url: str) -> Iterator[None]:
    """Create the tables, and check at the end that no money was lost."""
    names = ("plain_accounts", "fenced_accounts")
    with psycopg.connect(url, autocommit=True) as admin:
        for name in names:
            admin.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, balance bigint)")
            admin.execute(f"INSERT INTO {name} SELECT generate_series(1, {ACCOUNTS}), 0")
        for statement in sql.install_statements("postgresql", names[1], lock="accounts/{id}"):
            admin.execute(statement)
        yield
        for name in names:
            if admin.execute(f"SELECT sum(balance) FROM {name}").fetchone() != (0,):
                raise RuntimeError(f"{name} has lost an update")
        for statement in (*sql.removal_statements("postgresql", names[1]), f"DROP TABLE {', '.join(names)}"):
            admin.execute(statement)


def count(url: str, method: Method) -> Cost:
    """Count a transfer. It takes the most frequent cost, since connections warm up and have background requests.

    The minimum can be too low: the relay counts a claim and an unanswered background request as one, and can add it
    to the previous transfer.
    """
    with (
        psycopg.connect(url, autocommit=True) as admin,
        _counting(url) as (relayed, requests),
        psycopg.connect(relayed) as connection,
        fencepost.open(relayed) as locks,
    ):

        def totals() -> Cost:
            ((next_id,),) = admin.execute("SELECT txid_snapshot_xmax(txid_current_snapshot())")
            return Cost(len(requests), next_id)

        costs = []
        for _ in range(24):
            before = totals()
            method(connection, locks, 1, 2)
            costs.append([end - start for start, end in zip(before, totals())])
    return Cost(*map(mode, zip(*costs)))


@contextlib.contextmanager
def _counting(url: str) -> Iterator[tuple[str, list[None]]]:
    """Yield the URL of a relay, and a list that grows whenever a client sends its first bytes after a reply."""
    server = urlsplit(url)
    requests: list[None] = []

    def relay(client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection((server.hostname, server.port or 0)) as far:
            last = far
            while data := (sender := select.select([client, far], [], [])[0][0]).recv(65536):
                if sender is client and last is far:
                    requests.append(None)
                last = sender
                (far if sender is client else client).sendall(data)

    def accept() -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=relay, args=[listener.accept()[0]], daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        try:
            yield url.replace(f":{server.port}/", f":{listener.getsockname()[1]}/"), requests
        finally:
            listener.shutdown(socket.SHUT_RDWR)


def _rate(url: str, method: str, clients: int, seconds: float, least: int) -> float:
    processes = multiprocessing.get_context("spawn")
    with processes.Manager() as manager, processes.Pool(clients) as pool:
        start = manager.Barrier(clients)
        jobs = [(url, method, seed, seconds, least, start) for seed in range(clients)]
        done, times = zip(*pool.starmap(work, jobs, chunksize=1))
    return float(sum(done) / max(times))


def work(url: str, method: str, seed: int, seconds: float, least: int, start: threading.Barrier) -> tuple[int, float]:
    """Warm one client up, and go on for `seconds` and `least` transfers. Return the timed transfers and their time."""
    chance = random.Random(seed)
    with psycopg.connect(url) as connection, fencepost.open(url) as locks:

        def transfer() -> None:
            METHODS[method](connection, locks, *chance.sample(range(1, ACCOUNTS + 1), 2))

        for _ in range(WARM_UP):
            transfer()
        start.wait(600)
        began, done = time.monotonic(), 0
        while time.monotonic() < began + seconds or done < least:
            transfer()
            done += 1
        return done, time.monotonic() - began
