"""Counts the instructions that a Rust client on one thread runs for a free lock on Redis, beside those of rslock."""

from __future__ import annotations

import os
import re
import subprocess

from benchmark.servers import Server
from benchmark.tables import table
from benchmark.worker import program


def report(server: Server) -> str:
    """Return a table of the instructions for one lock."""
    few, many = 128, 3328  # the difference leaves out the start of the program
    libraries = [("rslock", server.url), ("fencepost", server.url), ("fencepost", f"{server.url}?fence=clock")]

    def per_lock(library: str, url: str, tasks: int) -> float:
        fewer, more = (_count(library, url, tasks, locks // tasks) for locks in (few, many))
        return (more - fewer) / (many - few)

    rows = [[tasks, *(per_lock(*library, tasks) for library in libraries)] for tasks in (1, 8, 64)]
    return table(["tasks", "rslock", "no fences", "`fence=clock`"], rows)


def _count(library: str, url: str, tasks: int, turns: int) -> int:
    callgrind = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={os.devnull}"]
    command = [*callgrind, program("rslock"), library, url, "1"]
    run = subprocess.run(command, input=f"free {tasks} {turns}\n", capture_output=True, text=True, check=True)
    (count,) = re.findall(r"Collected : (\d+)", run.stderr)
    return int(count)
