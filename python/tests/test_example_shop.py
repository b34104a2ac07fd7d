"""The Django shop in examples/shop: its own tests, its README, and its books after pauses and kills."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from conftest import Server, until

SHOP = Path(__file__).parents[2] / "examples/shop"
MANAGE = str(SHOP / "manage.py")


def environment(data: Path, url: str = "") -> dict[str, str]:
    return {
        **os.environ,
        "PYTHONPATH": os.pathsep.join([str(SHOP), str(Path(__file__).parents[1])]),
        "DJANGO_SETTINGS_MODULE": "config.settings",
        "DATABASE_URL": url,
        "FENCEPOST_STORE": "",
        "CELERY_BROKER_URL": "memory://",
        "SHOP_DATA": str(data),
    }


def run(variables: dict[str, str], *words: str) -> str:
    ended = subprocess.run([sys.executable, *words], env=variables, capture_output=True, text=True, timeout=400)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout + ended.stderr


@pytest.fixture(scope="module", params=["postgres", "pgbouncer", "mysql"])
def database(request: pytest.FixtureRequest) -> Iterator[str]:
    server = Server(request.param)
    yield server.url
    server.end()


def test_the_tests_of_the_example_shop_pass(database: str, tmp_path: Path) -> None:
    # PgBouncer keeps connections to the test database, so nobody can drop it.
    assert run(environment(tmp_path, database), MANAGE, "test", "sales", "--keepdb").count("\nOK\n") == 1


@pytest.mark.parametrize(
    "database",
    ["postgres", *(pytest.param(other, marks=pytest.mark.load) for other in ("pgbouncer", "mysql"))],
    indirect=True,
)
def test_the_example_shop_keeps_exact_balances_under_faults(database: str, tmp_path: Path) -> None:
    print(
        run({**environment(tmp_path, database), "SHOP_LOCK_TTL": "1s"}, str(Path(__file__).with_name("shop_storm.py")))
    )


def test_the_example_shop_runs_on_sqlite_as_its_readme_says(tmp_path: Path) -> None:
    variables = environment(tmp_path)
    assert "\nOK (skipped=2)\n" in run(variables, MANAGE, "test", "sales")
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        address = reserved.getsockname()
        demo = subprocess.Popen([sys.executable, MANAGE, "demo", f"127.0.0.1:{address[1]}"], env=variables)

        def is_up() -> bool:
            assert demo.poll() is None
            with socket.socket() as probe:
                return probe.connect_ex(address) == 0

        def ask(path: str, form: bytes | None = None) -> object:
            direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with direct.open(f"http://127.0.0.1:{address[1]}/{path}", form) as response:
                return json.load(response)

        try:
            until(is_up)
            ask("transfers", b"reference=a&source=1&target=2&amount=30")
            ask("orders", b"reference=a&account=3&total=40")
            assert f"# {json.dumps(ask(''))}\n" in (SHOP / "README.md").read_text()
        finally:
            demo.kill()
            demo.wait()


def test_the_admin_site_never_undoes_a_holders_commit() -> None:
    run(dict(os.environ), str(Path(__file__).with_name("admin_site.py")))  # Django can be set up only once
