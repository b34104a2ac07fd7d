"""The manual's payment recipes for Django and FastAPI, each in a server process of its own."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from conftest import Server, until
from fastapi_payments import payments

pytest_plugins = ["fastapi_payments"]


class Site:
    def __init__(self, folder: Path, database: sa.Engine, listener: socket.socket) -> None:
        self.folder = folder
        self.listener = listener
        self.processes: list[subprocess.Popen[bytes]] = []
        self.variables = {
            **os.environ,
            "DATABASE": database.url.render_as_string(hide_password=False).replace("+psycopg", ""),
            "FENCEPOST_STORE": f"file:{folder}/locks",
            "MIDDLEWARE": "",
        }
        (folder / "charges").touch()

    def start(self, framework: str, **variables: str) -> None:
        descriptor = self.listener.fileno()
        words = [sys.executable, "-m", "uvicorn", "--fd", str(descriptor), "--app-dir", str(Path(__file__).parent)]
        words += ["--factory", f"{framework}_payments:app"]
        settings = {**self.variables, **variables}
        self.processes.append(subprocess.Popen(words, cwd=self.folder, env=settings, pass_fds=[descriptor]))

    def send(self, key: str | None, body: str = "", user: str = "1", path: str = "/payments") -> Any:
        client = HTTPConnection("127.0.0.1", self.listener.getsockname()[1], timeout=60)
        client.request("POST", path, body, {"User": user, **({} if key is None else {"Idempotency-Key": key})})
        return contextlib.closing(client)

    def pay(self, key: str | None, body: str = "", **options: Any) -> tuple[int, str]:
        with self.send(key, body, **options) as client:
            response = client.getresponse()
            return response.status, response.read().decode()

    def charges(self) -> list[str]:
        return (self.folder / "charges").read_text().split()


@pytest.fixture
def site(tmp_path: Path, database: sa.Engine) -> Iterator[Site]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        site = Site(tmp_path, database, listener)
        yield site
        for process in site.processes:
            process.kill()
            process.wait()


@pytest.mark.parametrize("framework", ["django", "fastapi"])
def test_each_customer_pays_once_and_every_retry_is_answered(site: Site, database: sa.Engine, framework: str) -> None:
    site.start(framework)
    first, second = site.pay("order-1", "pro"), site.pay("order-1", "pro", user="2")
    assert (first[0], second[0]) == (200, 200)
    assert first != second
    assert site.pay("order-1", "pro") == first
    assert site.pay("order-1", "basic")[0] == 422
    assert {site.pay(key)[0] for key in (None, "", "x" * 600, "a\tb")} == {400}
    assert site.pay("2/3") != site.pay("3", user="1/2")
    assert len(site.charges()) == payments(database) == 4

    (site.folder / "crash").touch()  # after the commit, before the result is stored
    with site.send("order-2"):
        assert site.processes[0].wait(60) == -signal.SIGKILL
    store = Server("redis")  # it knows no result
    try:
        site.start(framework, FENCEPOST_STORE=store.url)
        assert site.pay("order-2")[0] == 200
        assert site.pay("order-1", "pro") == first
    finally:
        store.end()
    assert len(set(site.charges())) == payments(database) == 5


@pytest.mark.parametrize("framework", ["django", "fastapi"])
def test_a_charge_outlasts_its_client_and_the_server_waits_for_it(
    site: Site, database: sa.Engine, framework: str
) -> None:
    def hang_up(key: str) -> None:
        with site.send(key, "slow"):
            until(lambda: f"payment/1/{key}" in site.charges())

    site.start(framework)
    hang_up("retried")
    assert site.pay("retried", "slow")[0] == 200
    hang_up("abandoned")
    site.processes[0].terminate()
    site.processes[0].wait(60)
    assert len(site.charges()) == payments(database) == 2


@pytest.mark.parametrize("middleware", ["", "django_payments.sync_only"])
def test_hang_ups_cost_django_no_charge_and_no_connection(site: Site, database: sa.Engine, middleware: str) -> None:
    def hang_up_and_retry(key: str, body: str) -> None:
        with site.send(key, body, path="/shielded"):
            until(lambda: key in site.charges())
        until(lambda: site.pay(key, body, path="/shielded")[0] != 409)
        assert site.pay(key, body, path="/shielded") == (200, key)

    site.start("django", MIDDLEWARE=middleware)
    for key, body in enumerate(["sleeps"] * 4 + ["queries"] * 6):
        hang_up_and_retry(str(key), body)
    assert len(site.charges()) == payments(database) == 10
    if not middleware:
        assert site.pay("", path="/impatient") == (504, "true"), "a timeout returns on time, and the view goes on"
        site.pay("", path="/leave-two")
        assert site.pay("", path="/second") == (200, "true"), "work keeps its connection when other work ends"
