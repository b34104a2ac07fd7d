"""Which store is opened, when, and with which password."""

from __future__ import annotations

import asyncio
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pytest
import redis
from conftest import Program, Server, Servers, python, until

import fencepost
from fencepost.filelock import FileLock


@pytest.fixture
def unreachable() -> Iterator[str]:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # nobody listens there
        yield f"redis://127.0.0.1:{closed.getsockname()[1]}"


def test_a_lazy_store_connects_at_its_first_use(tmp_path: Path) -> None:
    locks = fencepost.open(f"file:{tmp_path}/locks", lazy=True)
    assert not (tmp_path / "locks").exists()
    with locks.lock("a"):
        assert (tmp_path / "locks").exists()
    with pytest.raises(fencepost.Invalid, match="no store has"):
        fencepost.open("nowhere://x", lazy=True)


def test_a_redis_that_evicts_is_refused_until_the_risk_is_accepted(monkeypatch: pytest.MonkeyPatch) -> None:
    server = Server("redis")
    try:
        with redis.Redis.from_url(server.url) as administrator:
            administrator.config_set("maxmemory", "1gb", "maxmemory-policy", "volatile-lru")
        with pytest.raises(fencepost.Error, match=r"known to break locks.*maxmemory-policy noeviction"):
            fencepost.open(server.url)
        monkeypatch.setenv("FENCEPOST_ACCEPT_RISK", "eviction")
        with fencepost.open(server.url) as locks, locks.lock("a", wait=0):
            assert len(locks.states()) == 1
    finally:
        server.end()


def test_a_request_keeps_its_own_limit_while_another_one_connects(unreachable: str) -> None:
    locks = fencepost.open(unreachable, lazy=True).aio

    async def main() -> None:
        patient = asyncio.create_task(locks.lock("a", wait=60).acquire())
        await asyncio.sleep(0)
        with pytest.raises(fencepost.Unavailable):
            await locks.lock("b", wait=0).acquire()
        assert not patient.done()

    asyncio.run(main())


def test_a_closed_store_says_only_that(redis_locks: fencepost.Locks) -> None:
    redis_locks.close()
    with pytest.raises(fencepost.Error, match="closed") as error:
        redis_locks.lock("a").acquire()
    assert error.value.applied is False


@pytest.mark.parametrize("wait", ["fencepost.open(url, wait=25)", "fencepost.open(url, lazy=True).lock('a').acquire()"])
def test_a_wait_for_an_unreachable_store_shows_by_default(program: Program, unreachable: str, wait: str) -> None:
    with program(f"url = {unreachable!r}; {wait}") as waiting:
        assert waiting.stderr is not None
        line = waiting.stderr.readline()
        waiting.kill()
    assert "still waiting for the store" in line


def test_a_wait_for_a_store_that_has_stopped_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    server = Servers()["redis"]
    locks = fencepost.open(server.url)
    # After `end`, another test's server could take the port.
    subprocess.run(["redis-cli", "-u", server.url, "shutdown", "nosave"], check=True)
    with pytest.raises(fencepost.Unavailable):
        locks.lock("a", wait=6).acquire()
    server.end()
    until(lambda: "still waiting for the store" in caplog.text)


def test_an_option_without_effect_shows_by_default(tmp_path: Path) -> None:
    assert "takeover" in python(f"import fencepost; fencepost.open('file:{tmp_path}', takeover=False)").stderr


def test_migrate_touches_only_the_store_of_its_url(servers: Servers, monkeypatch: pytest.MonkeyPatch) -> None:
    url = urlsplit(servers["postgres"].url)
    for name, value in {"PGHOST": url.hostname, "PGPORT": url.port, "PGUSER": url.username}.items():
        monkeypatch.setenv(name, str(value))
    with psycopg.connect(dbname="postgres", autocommit=True) as admin:
        admin.execute("CREATE DATABASE bystander")
    with psycopg.connect(dbname="bystander", autocommit=True) as bystander:
        tables = "SELECT * FROM pg_stat_user_tables"
        for other in ("file:/bystander", "memory:bystander", servers["redis"].url):
            fencepost.migrate(other)
            assert not bystander.execute(tables).fetchall()
        with pytest.raises(fencepost.Invalid):
            fencepost.migrate("postgers:///bystander")
        fencepost.migrate("postgresql+psycopg:///bystander")
        assert bystander.execute(tables).fetchall()


def test_stores_have_names(servers: Servers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "config.toml"
    file.write_text(f'[stores]\ndefault = "file:{tmp_path}"\nprod = "{servers["postgres"].url}?schema=named"\n')
    monkeypatch.setenv("FENCEPOST_CONFIG", str(file))
    monkeypatch.delenv("FENCEPOST_STORE", raising=False)
    fencepost.migrate("prod")
    with fencepost.open().lock("a"), fencepost.open("prod", lazy=True).lock("b"):
        assert fencepost.open(f"file:{tmp_path}").state("a").holders
        monkeypatch.setenv("FENCEPOST_STORE", "prod")
        assert [state.name for state in fencepost.open().states()] == ["b"]
    with pytest.raises(fencepost.Invalid, match="prod"):
        fencepost.open("pord", lazy=True)
    file.write_text("[stores")
    with pytest.raises(fencepost.Error, match=r"config\.toml"):
        fencepost.open()


def test_a_named_store_has_the_namespace_of_the_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    url, file = f"file:{tmp_path}", tmp_path / "config.toml"
    file.write_text(f'namespace = "shop"\n[stores]\nprod = "{url}"\n')
    monkeypatch.setenv("FENCEPOST_CONFIG", str(file))
    monkeypatch.setenv("FENCEPOST_STORE", url)
    with fencepost.open(url, namespace="shop").lock("a"):
        assert fencepost.open("prod").state("a").holders
        assert fencepost.open().state("a").holders
        assert not fencepost.open("prod", namespace="other").state("a").holders
        with pytest.raises(fencepost.Error, match='namespace="fencepost"'):
            fencepost.open(url)


def test_a_holder_lives_through_a_new_password(redis_url: str, namespace: str) -> None:
    admin: Any = redis.Redis.from_url(redis_url)
    admin.execute_command("ACL", "SETUSER", "rotating", "on", ">first", "~*", "&*", "+@all")
    url = redis_url.replace("//", "//rotating@")
    password = "first"
    with fencepost.open(url, namespace=namespace, password=lambda: password) as locks, locks.lock("a"):
        password = "second"
        admin.execute_command("ACL", "SETUSER", "rotating", "<first", ">second")
        assert admin.execute_command("CLIENT", "KILL", "USER", "rotating")
        assert locks.lock("b", wait=20).acquire().release()
    asyncio.run(fencepost.aio.open(url, password="second"))
    with pytest.raises(fencepost.Denied):
        fencepost.open(url, password="first")
    with pytest.raises(fencepost.Unavailable, match="ZeroDivisionError"):
        fencepost.open(url, password=lambda: str(1 / 0))


def test_a_program_must_choose_if_the_cli_has_another_namespace(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FENCEPOST_NAMESPACE", "shop")
    with pytest.raises(fencepost.Error, match=r'namespace="fencepost"\)` to keep .*namespace="shop"\)` to share'):
        fencepost.open(f"file:{tmp_path}", lazy=True)
    fencepost.open(f"file:{tmp_path}", namespace="other").close()
    fencepost.open("memory:own").close()
    with FileLock(tmp_path / "drop-in.lock"):  # it has no argument for a namespace
        pass
