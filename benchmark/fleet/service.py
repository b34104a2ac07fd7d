"""`fencepost serve` in the shared database."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from benchmark.fleet.processes import TIMEOUT
from benchmark.worker import program


class Service:
    """A running service."""

    def __init__(self, pid: int, port: int) -> None:
        self._pid = pid
        self._port = port

    def take(self, name: str, wait: int = 0) -> str | None:
        """Return the owner token, or nothing if the request failed."""
        reply = self.request("POST", f"/v1/locks/{name}/take", {"wait": f"{wait}s", "ttl": "10m"})
        return None if reply is None else str(reply["owner"])

    def release(self, name: str, owner: str | None) -> bool:
        """Return whether the lock was held and is released."""
        return owner is not None and self.request("POST", f"/v1/locks/{name}/release", {"owner": owner}) is not None

    def request(self, method: str, path: str, body: object = None) -> Any:
        """Return the JSON of the response, or nothing after an error."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=TIMEOUT)) as connection:
            try:
                text = None if body is None else json.dumps(body)
                connection.request(method, path, text, {"Content-Type": "application/json"})
                response = connection.getresponse()
                return json.loads(response.read() or "{}") if response.status < 300 else None
            except OSError:
                return None

    def megabytes(self) -> float:
        """Return its memory, without the pages of the program's file."""
        return int(Path(f"/proc/{self._pid}/status").read_text().split("RssAnon:")[1].split()[0]) / 1000


@contextlib.contextmanager
def serve(url: str) -> Iterator[Service]:
    """Run the service, with default settings."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = os.environ.get("FENCEPOST_COMMAND") or program("fencepost")
    with subprocess.Popen([command, "--quiet", "--store", url, "serve", "--listen", f"127.0.0.1:{port}"]) as process:
        try:
            service = Service(process.pid, port)
            deadline = time.monotonic() + TIMEOUT
            while service.request("GET", "/v1/locks/rush") is None:
                if process.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError("the service did not start")
                time.sleep(0.1)
            yield service
        finally:
            process.kill()
