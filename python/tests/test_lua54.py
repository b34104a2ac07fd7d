"""The scripts for Redis also run under Lua 5.4, which Dragonfly has. A proxy runs them there, on a real Redis."""

from __future__ import annotations

import hashlib
import socket
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from os import environ
from typing import Any
from urllib.parse import urlsplit

import pytest
import redis
from conftest import until
from lupa import lua54  # type: ignore[import-untyped]

import fencepost
from fencepost.fenced import FencedKeys
from fencepost.rates import Rate, RedisRates

ENVIRONMENT = """
local pcall_redis, sha1hex = ...
redis = {pcall = pcall_redis, sha1hex = sha1hex, error_reply = function(text) return {err = text} end}
function redis.call(...)
  local reply = redis.pcall(...)
  if type(reply) == 'table' and reply.err then error(reply.err) end
  return reply
end
"""


class Proxy(socketserver.ThreadingTCPServer):
    """Passes all commands on, but runs the scripts itself, one at a time."""

    daemon_threads = True

    def __init__(self, url: str) -> None:
        super().__init__(("127.0.0.1", 0), Connection)
        self.url = f"redis://127.0.0.1:{self.server_address[1]}"
        self.upstream = ("127.0.0.1", urlsplit(url).port or 6379)
        self.redis: Any = redis.Connection(port=self.upstream[1], protocol=2)  # type: ignore[no-untyped-call]
        self.loaded: dict[bytes, bytes] = {}
        self.forbidden: set[bytes] = set()
        self.one_at_a_time = threading.Lock()
        self.lua = lua54.LuaRuntime(encoding=None)
        self.lua.execute(ENVIRONMENT, self.call, sha1hex)

    def call(self, *words: Any) -> Any:
        try:
            if words[0] in self.forbidden:
                raise redis.ResponseError("ERR This Redis command is not allowed from script")
            self.redis.send_command(*words)
            return self.to_lua(self.redis.read_response())
        except redis.ResponseError as error:
            return self.lua.table_from({b"err": str(error).encode()})

    def to_lua(self, reply: Any) -> Any:
        if isinstance(reply, list):
            return self.lua.table_from([self.to_lua(part) for part in reply])
        return False if reply is None else self.lua.table_from({b"ok": reply}) if reply == b"OK" else reply

    def evaluate(self, script: bytes, key_count: bytes, *words: bytes) -> str:
        """Returns the script's result as a literal of Lua."""
        names = self.lua.globals()
        names[b"KEYS"] = self.lua.table_from(words[: int(key_count)])
        names[b"ARGV"] = self.lua.table_from(words[int(key_count) :])
        try:
            return literal(self.lua.execute(script))
        except lua54.LuaError as error:
            return f"{{err = {literal(f'ERR Error running script: {error}'.splitlines()[0].encode())}}}"


def sha1hex(text: bytes) -> bytes:
    return hashlib.sha1(text).hexdigest().encode()


def literal(value: Any) -> str:
    if isinstance(value, bytes):
        return "'" + "".join(f"\\{byte:03}" for byte in value) + "'"
    if lua54.lua_type(value) == "table":
        return "{" + ", ".join(f"[{literal(key)}] = {literal(part)}" for key, part in value.items()) + "}"
    return "nil" if value is None else str(value).lower()


class Connection(socketserver.StreamRequestHandler):
    server: Proxy

    def handle(self) -> None:
        with socket.create_connection(self.server.upstream) as upstream, suppress(OSError):
            threading.Thread(target=self.pass_replies, args=(upstream,), daemon=True).start()
            while count := self.rfile.readline():
                words = [self.rfile.read(int(self.rfile.readline()[1:]) + 2)[:-2] for _ in range(int(count[1:]))]
                with self.server.one_at_a_time:
                    # Redis returns the result, so that the replies stay in order.
                    if words[0] == b"EVALSHA" and words[1] in self.server.loaded:
                        words[:2] = b"EVAL", self.server.loaded[words[1]]
                    if words[:2] == [b"SCRIPT", b"LOAD"]:
                        self.server.loaded[sha1hex(words[2])] = words[2]
                    elif words[0] == b"EVAL" and int(words[2]) > 0:
                        words = [b"EVAL", b"return " + self.server.evaluate(*words[1:]).encode(), b"0"]
                    elif words[0] == b"EVALSHA":
                        words[1] = b"0" * 40  # the client then sends the text
                    upstream.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in words))
            upstream.shutdown(socket.SHUT_RDWR)

    def pass_replies(self, upstream: socket.socket) -> None:
        with suppress(OSError):
            while replies := upstream.recv(65536):
                self.request.sendall(replies)


@pytest.fixture
def proxy(redis_url: str) -> Iterator[Proxy]:
    with Proxy(redis_url) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()
        server.redis.disconnect()


def doctor(url: str, namespace: str) -> subprocess.CompletedProcess[str]:
    words = [environ["FENCEPOST_COMMAND"], "doctor", "--store", url, "--namespace", namespace]
    return subprocess.run(words, capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize("options", ["", "?fence=clock"])
def test_each_kind_of_lock_is_handed_over(proxy: Proxy, namespace: str, options: str) -> None:
    report = doctor(proxy.url + options, namespace)
    assert report.returncode == 0, report
    assert "handed it over" in report.stdout, report
    with closing(fencepost.open(proxy.url + options, namespace=namespace)) as locks, ThreadPoolExecutor() as threads:
        pairs = [
            (locks.read_write("a").read(), locks.read_write("a").write()),
            (locks.read_write("a").write(), locks.read_write("a").read()),
            (locks.semaphore("a", 1), locks.semaphore("a", 1)),
            (locks.several(["a", "b"]), locks.lock("a")),
        ]
        for first, second in pairs:
            with first:
                waiter = threads.submit(second.acquire)
                until(lambda: locks.state("a").waiters)
            waiter.result(timeout=30).release()
        assert [locks.once("job", lambda: 1), locks.once("job", lambda: 2)] == [1, 1]


def test_a_fenced_key_and_a_rate_work(proxy: Proxy, namespace: str) -> None:
    with redis.Redis.from_url(proxy.url, protocol=2) as client:
        with closing(fencepost.open("memory:lua", fenced=True)) as locks, locks.lock("a") as lease:
            assert FencedKeys(client).call(lease, "INCRBY", namespace, 7) == 7
        decisions = [RedisRates(client).ask(f"{namespace}:rate", Rate(7, 3600)).allowed for _ in range(2)]
    assert decisions == [True, False]


def test_doctor_shows_that_scripts_may_not_read_the_time(proxy: Proxy, namespace: str) -> None:
    proxy.forbidden.add(b"TIME")
    report = doctor(proxy.url, namespace)
    assert report.returncode == 78, report
    assert "could not renew" in report.stdout, report
    assert "not allowed from script" in report.stdout, report
