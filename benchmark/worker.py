"""A measured process in another language. It reads requests from its input, and replies to each with one line."""

from __future__ import annotations

import contextlib
import os
import subprocess
import threading
from pathlib import Path

from benchmark.servers import descendants

REPLY_TIMEOUT = 300


def program(name: str) -> str:
    """Return the path of a program that `scripts/measure` has built."""
    return str(Path(os.environ["PROGRAMS"], name))


class Worker:
    """Starts the process. It runs until `close`."""

    def __init__(self, command: list[str]) -> None:
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
        self.pid = self._process.pid

    def pids(self) -> list[int]:
        """List the process, and then those that work for it."""
        return [self.pid, *descendants(self.pid)]

    def ask(self, *words: str | int) -> str:
        """Send a request, and return the reply."""
        assert self._process.stdin
        assert self._process.stdout
        timer = threading.Timer(REPLY_TIMEOUT, self._process.kill)
        timer.start()
        try:
            with contextlib.suppress(BrokenPipeError):  # then the reply is missing too
                print(*words, file=self._process.stdin, flush=True)
            reply: str = self._process.stdout.readline()
        finally:
            timer.cancel()
        if not reply.endswith("\n"):
            raise RuntimeError(f"the worker has ended, or a step took more than {REPLY_TIMEOUT} s")
        return reply.strip()

    def close(self) -> None:
        """Kill the process."""
        with contextlib.suppress(BrokenPipeError), self._process:
            self._process.kill()
