"""The shop under trial: its replicas, its database and its provider, and what its customers have been told."""

from __future__ import annotations

import contextlib
import os
import random
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from trial.customers import Order
from trial.provider import Provider
from trial.servers import Postgres, Replica, reserved_port
from trial.waiting import PATIENCE_SECONDS, wait_until

CROWD = 20
RETRIES = 3


class Shop:
    """Starts the servers, which `stack` ends."""

    def __init__(self, command: list[str], folder: Path, stack: contextlib.ExitStack) -> None:
        self._command, self._folder, self._stack = command, folder, stack
        self.provider = stack.enter_context(Provider())
        stack.callback(self.provider.shutdown)
        self.postgres = Postgres(folder, stack.enter_context(reserved_port()))
        stack.callback(self.postgres.crash)
        self.postgres.start()

        urls = {"DATABASE_URL": self.postgres.url, "PROVIDER_URL": self.provider.url}
        self._variables = {**os.environ, **urls, "PORT": "0", "SCHEDULE": "* * * * * *", "no_proxy": "127.0.0.1"}
        subprocess.run([*command, "migrate"], env=self._variables, check=True, timeout=PATIENCE_SECONDS)

        self._started: list[Replica] = []
        self._told: list[tuple[str, int]] = []
        self.replicas: list[Replica] = []
        """The replicas that get requests, as behind a load balancer."""
        self.add_replica()
        self.add_replica()

    def add_replica(self) -> None:
        """Start a replica, and send it requests as soon as it listens."""
        replica = Replica(self._command, self._variables, self._folder / f"replica-{len(self._started)}.log")
        self._stack.callback(replica.kill)
        self._started.append(replica)
        replica.port()
        self.replicas.append(replica)

    def begin_charge(self, replica: Replica, account: str) -> Order:
        """Send an order, and return when its charge has reached the provider."""
        order = Order(replica.port(), account)
        wait_until(f"the provider has the charge of {account}", lambda: self.provider.calls[account])
        return order

    def age_orders(self, by: str) -> None:
        """Make the pending orders older, so that the trial need not wait for that long."""
        self.postgres.query(f"UPDATE orders SET created_at = created_at - interval '{by}' WHERE state = 'pending'")

    def pending(self, account: str = "%") -> list[str]:
        """Return the ids of the pending orders."""
        rows = self.postgres.query(f"SELECT id FROM orders WHERE state = 'pending' AND account LIKE '{account}'")
        return [row[0] for row in rows]

    def log(self) -> str:
        """Return all that the replicas have printed."""
        return "".join(replica.log.read_text() for replica in self._started)

    @contextlib.contextmanager
    def crowd(self, name: str) -> Iterator[None]:
        """Have more customers order during the block. Each clicks twice, and one in four never retries."""
        accounts = [f"{name}-{'broke-' if number % 7 == 0 else ''}{number}" for number in range(CROWD)]
        with ThreadPoolExecutor(CROWD) as threads:
            visits = [threads.submit(self._visit, account, number) for number, account in enumerate(accounts)]
            yield
        for visit in visits:
            visit.result()

    def _visit(self, account: str, number: int) -> None:
        item = random.choice(["tea", "coffee", "cake"])
        time.sleep(number * 0.02)  # spreads the crowd over the fault
        for _ in range(1 if number % 4 == 0 else 1 + RETRIES):
            clicks = [Order(random.choice(self.replicas.copy()).port(), account, item) for _ in range(2)]
            statuses = {click.answer().status for click in clicks}
            self._told.extend([(account, status) for status in statuses])
            if statuses & {200, 402}:
                return
            time.sleep(0.3)

    def ledger(self) -> Counter[str]:
        """Return the cents that the shop has booked for each account."""
        rows = self.postgres.query(
            "SELECT account, sum(ledger.amount) FROM ledger JOIN orders ON id = order_id GROUP BY account"
        )
        return Counter({account: int(cents) for account, cents in rows})

    def discrepancies(self) -> list[str]:
        """Compare the books account by account, since two errors could cancel out in the totals."""
        charged, booked = self.provider.charged, self.ledger()
        found = [
            f"{account} has paid {charged[account]}, and the ledger has {booked[account]}"
            for account in sorted(charged + booked)
            if charged[account] != booked[account]
        ]
        doubled = self.postgres.query("SELECT account FROM orders GROUP BY account HAVING count(*) > 1")
        found += [f"{account} has several orders" for (account,) in doubled]
        declined = self.postgres.query("SELECT account FROM orders WHERE state = 'declined'")
        found += [f"{account} has a good card, and was declined" for (account,) in declined if "broke" not in account]
        for account, status in self._told:
            if status in (200, 402) and (status == 200) != (account in charged):
                found.append(f"{account} was told {status}, and has paid {charged[account]}")
        return found
