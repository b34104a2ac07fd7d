"""The connection to the database is cut at every packet of a `fenced` block, and the outcome must still be true."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import select
import socket
import threading
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urlsplit

import psycopg2
import pytest
import sqlalchemy as sa
from shops import Order, Shop, django_state
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import fencepost
import fencepost.django
import fencepost.sqlalchemy
from fencepost import sql
from fencepost.testing import MemoryStore

pytest_plugins = ["shops"]

ADD = "UPDATE orders SET total = total + 1"
SHARES = {"before": 0, "half": 0.5, "after": 1}
"""How much of a packet passes before the cut."""
MAX_PACKETS = 100
COMMITTED = b"C\0\0\0\x0bCOMMIT\0"
TERMINATED = b"E\0\0\0\x1fSFATAL\0C57P01\0Mterminated\0\0"


class Relay:
    """Passes packets on, and counts them. It cuts the connection at the packet that `cut_at` has chosen."""

    def __init__(self, url: str) -> None:
        self._server = urlsplit(url)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = url.replace(f":{self._server.port}/", f":{self._listener.getsockname()[1]}/")
        self.requests = 0
        self.ends_session_at_commit = False
        self.cut_at(None)
        threading.Thread(target=self._accept, daemon=True).start()

    def cut_at(self, packet: int | None, share: float = 0) -> None:
        self.has_cut = False
        self._share = share
        self._countdown = itertools.repeat(1) if packet is None else itertools.count(packet, -1)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[self._listener.accept()[0]], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        address = (self._server.hostname, self._server.port or 0)
        with contextlib.suppress(OSError), client, socket.create_connection(address) as server:
            last = server
            while packet := (sender := select.select([client, server], [], [])[0][0]).recv(65536):
                self.requests += sender is client and last is server
                last = sender
                receiver = server if sender is client else client
                if self.ends_session_at_commit and packet.startswith(COMMITTED) and b"BEGIN" not in packet:
                    client.sendall(COMMITTED + TERMINATED)
                    return
                if next(self._countdown) == 0:
                    self.has_cut = True
                    receiver.sendall(packet[: int(len(packet) * self._share)])
                    return
                receiver.sendall(packet)


@contextlib.contextmanager
def adder(shop: Shop, library: str, locks: fencepost.Locks) -> Iterator[Callable[[], None]]:
    """Yields a function that adds 1 in a block. It keeps its connection, or its pool, until that fails."""
    plain: list[Any] = []

    def with_driver() -> None:
        connection = plain.pop() if plain else psycopg2.connect(shop.url) if library == "psycopg2" else shop.connect()
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(close, connection)
            with sql.fenced(connection, locks.lock("a"), sql.Rows("orders", id=42)) as cursor:
                cursor.execute(ADD)
            on_failure.pop_all()
        plain.append(connection)

    def close(connection: Any) -> None:
        with contextlib.suppress(connection.Error):
            connection.close()

    def with_sqlalchemy() -> None:
        with Session(engine) as session, fencepost.sqlalchemy.fenced(session, locks.lock("a"), sa.select(Order)):
            session.get_one(Order, 42).total += 1

    async def with_asyncio() -> None:
        async with (
            AsyncSession(async_engine) as session,
            fencepost.sqlalchemy.fenced_async(session, locks.aio.lock("a"), sa.select(Order)),
        ):
            (await session.get_one(Order, 42)).total += 1

    def with_django() -> None:
        with fencepost.django.fenced(locks.lock("a"), orders.all()):
            django.cursor().execute(ADD)

    with contextlib.ExitStack() as ends:
        ends.callback(lambda: close(plain.pop()) if plain else None)
        if library == "sqlalchemy":
            engine = sa.create_engine(shop.engine.url)
            ends.callback(engine.dispose)
            yield with_sqlalchemy
        elif library == "asyncio":
            wait = ends.enter_context(contextlib.closing(asyncio.new_event_loop())).run_until_complete
            async_engine = create_async_engine(shop.engine.url.set(drivername="postgresql+asyncpg"))
            ends.callback(lambda: wait(async_engine.dispose()))
            yield lambda: wait(with_asyncio())
        elif library == "django":
            orders = django_state().apps.get_model("shop.Order").objects
            django = ends.enter_context(shop.django())
            yield with_django
        else:
            yield with_driver


@pytest.mark.parametrize(
    ("shop", "library"),
    [
        *(("postgres", each) for each in ("psycopg", "psycopg2", "sqlalchemy", "asyncio", "django")),
        ("mysql", "pymysql"),
    ],
    indirect=["shop"],
)
def test_the_database_agrees_with_the_outcome(shop: Shop, library: str, fencepost_store: MemoryStore) -> None:
    def attempt() -> tuple[str, set[int]]:
        """Returns the outcome, and how much the block may have added."""
        try:
            add()
        except fencepost.CommitUnknown:
            return "unknown", {0, 1}
        except Exception:
            return "failed", {0}
        return "committed", {1}

    outcomes = set()
    with contextlib.closing(Relay(shop.url)) as relay, adder(Shop(relay.url), library, fencepost_store.locks) as add:
        add()
        total = 1
        for packet, (where, share) in itertools.product(range(MAX_PACKETS), SHARES.items()):
            relay.cut_at(packet, share)
            outcome, possible = attempt()
            if not relay.has_cut:
                assert outcome == "committed"
                break
            relay.cut_at(None)
            if outcome == "committed":  # the cut came after the last reply, so the next block can still find it
                total += attempt()[0] == "committed"
            add()  # it also waits for a commit that is still under way
            total, before = shop.total() or 0, total
            assert total - before - 1 in possible, f"{outcome} after a cut {where} packet {packet}"
            outcomes.add(outcome)
        else:
            pytest.fail("the block has more packets than the test has cut")
    assert outcomes >= {"failed", "unknown"}


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
@pytest.mark.parametrize("autocommit", [False, True])
def test_psycopg_needs_four_requests_for_any_number_of_rows(
    shop: Shop, fencepost_store: MemoryStore, autocommit: bool
) -> None:
    shop.execute("SELECT fencepost_bypass_fence()", "INSERT INTO orders SELECT generate_series(100, 1300), 0")
    with contextlib.closing(Relay(shop.url)) as relay, Shop(relay.url).connect(autocommit=autocommit) as connection:
        for rows in (
            [sql.Rows("orders", id=42)],
            [sql.Rows("orders", id=[*range(100, 1300)]), sql.Rows("orders", id=42)],
        ):
            before = relay.requests
            with sql.fenced(connection, fencepost_store.locks.lock("a"), *rows):
                pass
            assert (relay.requests - before, connection.autocommit) == (4, autocommit)


@pytest.mark.parametrize("shop", ["postgres"], indirect=True)
def test_a_session_that_ends_just_after_the_commit_is_no_plain_failure(
    shop: Shop, fencepost_store: MemoryStore
) -> None:
    with contextlib.closing(Relay(shop.url)) as relay, adder(Shop(relay.url), "psycopg", fencepost_store.locks) as add:
        relay.ends_session_at_commit = True
        with pytest.raises(fencepost.CommitUnknown):
            add()
