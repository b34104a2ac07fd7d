"""The manual's view of an order, and views whose clients hang up, in a Django server with a process of its own."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import httpx2
import pytest
import sqlalchemy as sa
from conftest import until
from django.middleware import csrf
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

    def start(self, **variables: str) -> None:
        descriptor = self.listener.fileno()
        words = [sys.executable, "-m", "uvicorn", "--fd", str(descriptor), "--app-dir", str(Path(__file__).parent)]
        words += ["--factory", "django_payments:app"]
        settings = {**self.variables, **variables}
        self.processes.append(subprocess.Popen(words, cwd=self.folder, env=settings, pass_fds=[descriptor]))

    def send(self, key: str, body: str, path: str) -> Any:
        client = HTTPConnection("127.0.0.1", self.listener.getsockname()[1], timeout=60)
        client.request("POST", path, body, {"Idempotency-Key": key})
        return contextlib.closing(client)

    def pay(self, key: str, body: str = "", *, path: str) -> tuple[int, str]:
        with self.send(key, body, path) as client:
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


def test_the_manuals_view_takes_a_form_and_marks_a_replay(site: Site, database: sa.Engine) -> None:
    def order(key: str, item: str = "tea", user: str = "1") -> tuple[int, str, str | None]:
        # As in a browser, each attempt has another boundary, and another mask on its CSRF token.
        fields = {"item": (None, item), "csrfmiddlewaretoken": (None, csrf._mask_cipher_secret(secret))}
        headers = {"User": user, "Idempotency-Key": key, "Cookie": f"csrftoken={secret}"}
        url = f"http://127.0.0.1:{site.listener.getsockname()[1]}/orders"
        response = httpx2.post(url, files=fields, headers=headers, timeout=60, trust_env=False)
        return response.status_code, response.text, response.headers.get("Idempotent-Replayed")

    secret = "s" * csrf.CSRF_SECRET_LENGTH
    with database.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE placed_orders (id uuid, account text, item text, amount int)")
    site.start(MIDDLEWARE="django.middleware.csrf.CsrfViewMiddleware")

    status, body, replayed = order("1")
    assert (status, replayed) == (200, None)
    assert order("1") == (200, body, "true")
    assert order("1", "cake")[0] == 422
    assert {order(key)[0] for key in ("", "x" * 600, "a b")} == {order("2", "rum")[0]} == {400}
    assert len({body, order("1", user="2")[1], order("2/3")[1], order("3", user="1/2")[1]}) == 4
    with database.begin() as connection:
        placed = connection.exec_driver_sql("SELECT id::text FROM placed_orders").scalars().all()
        connection.exec_driver_sql("DROP TABLE placed_orders")
    assert sorted(placed) == sorted(set(site.charges()))
    assert len(placed) == 4


@pytest.mark.parametrize("middleware", ["", "django_payments.sync_only"])
def test_hang_ups_cost_django_no_charge_and_no_connection(site: Site, database: sa.Engine, middleware: str) -> None:
    def hang_up_and_retry(key: str, body: str) -> None:
        with site.send(key, body, path="/shielded"):
            until(lambda: key in site.charges())
        until(lambda: site.pay(key, body, path="/shielded")[0] != 409)
        assert site.pay(key, body, path="/shielded") == (200, key)

    site.start(MIDDLEWARE=middleware)
    for key, body in enumerate(["sleeps"] * 4 + ["queries"] * 6):
        hang_up_and_retry(str(key), body)
    assert len(site.charges()) == payments(database) == 10
    if not middleware:
        assert site.pay("", path="/impatient") == (504, "true"), "a timeout returns on time, and the view goes on"
        site.pay("", path="/leave-two")
        assert site.pay("", path="/second") == (200, "true"), "work keeps its connection when other work ends"
