"""The processor time and the memory that `fencepost lab check` needs for a large history without findings."""

from __future__ import annotations

import json
import resource
import subprocess
import tempfile
from collections.abc import Iterator

from benchmark.tables import cell
from benchmark.worker import program


def report(holds: int) -> str:
    """Check a history of this many holds. Linux reports at least the memory of this process, so use a large one."""
    with tempfile.NamedTemporaryFile("w", suffix=".jsonl") as file:
        file.writelines(f"{json.dumps(event, separators=(',', ':'))}\n" for event in _events(holds))
        file.flush()
        subprocess.run([program("fencepost"), "lab", "check", file.name], check=True)
        size = file.tell()
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    seconds, memory = used.ru_utime + used.ru_stime, used.ru_maxrss * 1024
    return f"{cell(size / 1e6)} MB of history: {cell(seconds)} s on a processor, {cell(memory / 1e6)} MB of memory"


def _events(holds: int) -> Iterator[dict[str, object]]:
    """Eight clients take turns at 100 locks, and write once under each grant."""
    for hold in range(holds):
        at, by, grant = hold * 1000, f"client {hold % 8}", f"grant {hold}"
        request = {"by": by, "event": "invoke", "lock": f"lock {hold % 100}", "grant": grant}
        lease = {"fence": hold + 1, "ttl": 30 * 10**9, "until": at + 29 * 10**9}
        write = {"grant": grant, "basis": hold, "version": hold + 1, "taken": True}
        yield {"at": at, "verb": "acquire", **request}
        yield {"at": at + 100, "by": by, "event": "ok", "answer": "granted", **lease}
        yield {"at": at + 200, "by": "ledger", "event": "write", **write}
        yield {"at": at + 300, "verb": "release", **request}
        yield {"at": at + 400, "by": by, "event": "ok", "answer": "released"}
