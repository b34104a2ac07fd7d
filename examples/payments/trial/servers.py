"""The processes that the trial starts, and later stops, kills or freezes. All of them listen on 127.0.0.1."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from trial.waiting import PATIENCE_SECONDS, TrialError, wait_until


class Postgres:
    """A PostgreSQL server of the trial's own, with its data in `folder`."""

    def __init__(self, folder: Path, port: int) -> None:
        self._programs = _postgres_programs()
        self._port = port
        self.url = f"postgres://shop@127.0.0.1:{self._port}/postgres"
        self._log = folder / "postgres.log"
        self._options: dict[str, Any] = {"cwd": folder}
        if os.getuid() == 0:  # PostgreSQL refuses to run as root
            os.chown(folder, 65534, 65534)
            self._options |= {"user": 65534, "group": 65534, "extra_groups": []}
        initdb = [f"{self._programs}/initdb", "--no-sync", "--auth=trust", "--username=shop", "data"]
        subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, **self._options)
        self._process: subprocess.Popen[Any] | None = None

    def start(self) -> None:
        """Start the server, and wait until it accepts connections."""
        words = [f"{self._programs}/postgres", "-D", "data", "-F", "-h", "127.0.0.1", "-p", str(self._port), "-k", ""]
        with self._log.open("a") as log:
            self._process = subprocess.Popen(words, stderr=log, **self._options)
        is_ready = [f"{self._programs}/pg_isready", "--quiet", "--dbname", self.url]
        wait_until("PostgreSQL has started", lambda: subprocess.run(is_ready).returncode == 0)

    def crash(self) -> None:
        """End the server without a checkpoint, so that it has to recover at its next start."""
        if self._process:
            self._process.send_signal(signal.SIGQUIT)
            self._process.wait()

    def query(self, statement: str) -> list[list[str]]:
        """Return the rows."""
        words = [f"{self._programs}/psql", "-XAtq", "--dbname", self.url, "--command", statement]
        output = subprocess.check_output(words, text=True, timeout=PATIENCE_SECONDS)
        return [line.split("|") for line in output.splitlines()]


class Replica:
    """One process of the shop. It chooses a port, and prints it."""

    def __init__(self, command: list[str], variables: dict[str, str], log: Path) -> None:
        self.log = log
        with log.open("w") as output:
            self.process = subprocess.Popen(command, env=variables, stdout=output, stderr=output)

    def port(self) -> int:
        """Wait until the replica listens, and return its port."""
        wait_until("a replica listens", self._printed_ports)
        return int(self._printed_ports()[0])

    def kill(self) -> None:
        """End the process as `kill -9` does."""
        self.process.kill()
        self.process.wait()

    def _printed_ports(self) -> list[str]:
        has_ended = self.process.poll() is not None
        ports = re.findall(r"listening on 127\.0\.0\.1:(\d+)\n", self.log.read_text())
        if has_ended and not ports:
            raise TrialError("a replica has ended at its start")
        return ports


@contextlib.contextmanager
def reserved_port() -> Iterator[int]:
    """Keep a port from other programs while its server is down. Linux lets that server bind it too."""
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        yield reservation.getsockname()[1]


def _postgres_programs() -> Path:
    if folder := os.environ.get("POSTGRES_BIN"):
        return Path(folder)
    if initdb := shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None):
        return Path(initdb).resolve().parent
    raise TrialError("PostgreSQL's programs are missing; install its server, or name their folder in POSTGRES_BIN")
