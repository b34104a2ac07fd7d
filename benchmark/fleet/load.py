"""One run of the load. The application works beside all of its phases."""

from __future__ import annotations

import contextlib
import itertools
import logging
import resource
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from typing import NamedTuple

import fencepost
from benchmark.fleet.database import Database
from benchmark.fleet.processes import TIMEOUT, Client, Worker, application, together
from benchmark.fleet.service import Service, serve
from benchmark.servers import STATISTICS, Server, start

LOG_ALL_STATEMENTS = "slow_query_log=ON long_query_time=0 log_slow_verbosity=engine"
SETTINGS = {
    "postgres": f"shared_buffers=128MB max_wal_size=1GB {STATISTICS}",
    "mariadb": f"innodb_buffer_pool_size=256M innodb_log_file_size=96M userstat=ON {LOG_ALL_STATEMENTS}",
}
CONTENDERS = 4
TAKES = 130  # enough for one step of the cleanup
KEYS_IN_A_MONTH = 100
POOLED_HOLDERS = 50  # at the same time, since holders poll behind a pooler
# A client is back at one connection after 15 s. The rest is for a busy machine.
IDLE_WITHIN = 30

Counts = dict[str, float]


class Size(NamedTuple):
    """All that grows from N to 10 N."""

    clients: int
    old_names: int
    turns: int
    keys: int
    waiters: int
    pooled_clients: int

    def times(self, factor: int) -> Size:
        """Multiply each number."""
        return Size(*(factor * number for number in self))


def run(store: str, size: Size, connections: int) -> Counts:
    """Run the load on a server that allows so many connections."""
    logging.disable()
    most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    settings = f"{SETTINGS[store]} max_connections={connections}"
    with start(store, in_memory=True, SERVER_SETTINGS=settings) as server:
        counts = _Load(Database(server), size).run()
    if store == "postgres" and size.pooled_clients:
        pooler = f"max_client_conn={3 * size.pooled_clients + 10}"
        with start(store, in_memory=True, SERVER_SETTINGS=settings, POOLER_SETTINGS=pooler) as server:
            counts["pooled statements"] = _behind_a_pooler(server, size.pooled_clients)
    return dict(counts)


class _Load:
    def __init__(self, database: Database, size: Size) -> None:
        self._database = database
        self._size = size
        self._counts: Counts = defaultdict(float)
        self._workers: list[Worker] = []

    def run(self) -> Counts:
        database = self._database
        database.add_old_names(self._size.old_names)
        with application(database.url("shop")) as refused:
            try:
                self._workers += [Worker(database.url("fleet"), number) for number in range(self._size.clients)]
                self._restart()
                self._deploy()
                self._rest()
                self._contend_beside_a_snapshot()
                self._stream_keys()
            finally:
                for worker in self._workers:
                    worker.end()
            with serve(database.url("fleet")) as service:
                self._take_through(service)
                self._rush_through(service)
            self._counts["refused"] = refused()
        return self._counts

    def _restart(self) -> None:
        self._counts["failed"] += together(self._workers, Client.hold)
        self._counts["connections"] = self._database.connections()
        self._database.restart()
        together(self._workers, Client.await_renewal)

    def _deploy(self) -> None:
        """Replace a fifth of the clients at a time. The others keep their locks, and queue up for one more."""
        workers = self._workers
        for fifth in range(5):
            replaced = range(fifth, len(workers), 5)
            others = [worker for number, worker in enumerate(workers) if number not in replaced]
            for worker in others:
                worker.begin(Client.take_turns, 1)
            self._counts["lost"] += together([workers[number] for number in replaced], Client.release)
            for number in replaced:
                workers[number].end()
                workers[number] = Worker(self._database.url("fleet"), number)
            self._counts["failed"] += together([workers[number] for number in replaced], Client.hold)
            self._counts["failed"] += sum(worker.result() for worker in others)
        self._counts["lost"] += together(workers, Client.release)

    def _rest(self) -> None:
        _wait_until(lambda: self._database.connections() <= len(self._workers), IDLE_WITHIN)
        self._counts["idle connections"] = self._database.connections() / len(self._workers)
        self._counts["idle statements"] = _idle_statements(self._database.statements)

    def _contend_beside_a_snapshot(self) -> None:
        contenders = self._workers[:CONTENDERS]
        each = self._size.turns // len(contenders)
        last = each // 10
        with contextlib.closing(self._database.open_snapshot()):
            self._counts["failed"] += together(contenders, Client.take_turns, each - last)
            before = self._database.buffers()
            self._counts["failed"] += together(contenders, Client.take_turns, last)
            self._counts["turn"] = (self._database.buffers() - before) / (last * len(contenders))

    def _stream_keys(self) -> None:
        for first in range(0, self._size.keys, KEYS_IN_A_MONTH):
            keys = range(first, first + KEYS_IN_A_MONTH)
            self._counts["failed"] += together(self._workers[:1], Client.use_new_keys, keys)
            self._counts["rows"] = max(self._counts["rows"], self._database.let_a_month_pass("stream"))

    def _take_through(self, service: Service) -> None:
        """Take new names for some seconds. The count includes the cleanup, and any listing of the service."""
        before = self._database.buffers()
        for number in range(TAKES):
            name = f"request/{number}"
            self._counts["failed"] += not service.release(name, service.take(name))
            time.sleep(0.04)
        self._counts["take"] = (self._database.buffers() - before) / TAKES

    def _rush_through(self, service: Service) -> None:
        """Let all waiters queue up for one lock, and then take it one after the other."""
        waiters = self._size.waiters
        before = self._database.traffic()
        owner = service.take("rush")

        def watch_memory() -> None:
            self._counts["memory"] = max(self._counts["memory"], service.megabytes())

        with ThreadPoolExecutor(waiters) as threads, fencepost.open(self._database.url("shop")) as observer:
            turns = [threads.submit(lambda: service.release("rush", service.take("rush", 240))) for _ in range(waiters)]
            _wait_until(lambda: len(observer.state("rush").waiters) + sum(t.done() for t in turns) >= waiters, 120)
            watch_memory()
            self._counts["failed"] += not service.release("rush", owner)
            while wait(turns, 0.2).not_done:
                watch_memory()
        self._counts["failed"] += sum(not turn.result() for turn in turns)
        if before is not None:
            self._counts["traffic"] = ((self._database.traffic() or 0) - before) / waiters / 1000


def _behind_a_pooler(server: Server, clients: int) -> float:
    """Count the statements of clients that have each held a lock for a moment."""
    with contextlib.ExitStack() as opened:
        for first in range(0, clients, POOLED_HOLDERS):
            with contextlib.ExitStack() as held:
                for number in range(first, min(first + POOLED_HOLDERS, clients)):
                    locks = opened.enter_context(fencepost.open(server.url, wait=TIMEOUT))
                    held.enter_context(locks.lock(f"worker/{number}", ttl="1h"))
                time.sleep(1)
        readings = itertools.count()  # each is a statement itself
        return _idle_statements(lambda: (server.statements() or 0) - next(readings))


def _idle_statements(statements: Callable[[], int]) -> float:
    """Count the statements a second. Clients get some time to fall silent."""
    seconds = 3
    deadline = time.monotonic() + IDLE_WITHIN
    while True:
        before = statements()
        time.sleep(seconds)
        sent = statements() - before
        if not sent or time.monotonic() > deadline:
            return sent / seconds


def _wait_until(condition: Callable[[], bool], seconds: float) -> None:
    """Return after the time limit too. The counts then show what is wrong."""
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.5)
