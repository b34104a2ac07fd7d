"""Files and Redis keys that check fences, and so reject the late write of an older holder with `Stale`.

Read through these classes too, because from that read on, no older holder can change the value. The fences are stored
as in the Rust library, so programs in both languages can share a resource.
"""

from __future__ import annotations

import os
from typing import Any

from fencepost import _native
from fencepost._locking.leases import BaseLease
from fencepost._runtime.native_calls import run
from fencepost.errors import Invalid, Stale

# Lua's stack holds 8,000 values.
_MAX_ARGUMENTS = 7990


class FencedFile:
    """A file that an older holder of your lock can no longer write.

    Its newest fence is kept in `.NAME.fence` beside it. Errors of the file system are raised as `OSError`, and so is
    the refusal of a symbolic link, which would have a fence of its own.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._path = os.path.abspath(path)

    def read(self, lease: BaseLease) -> bytes | None:
        """Shut out older holders and return the content, or None if the file doesn't exist."""
        content: bytes | None = run(self._under(lease).advance())
        return content

    def write(self, lease: BaseLease, content: bytes) -> None:
        """Replace the content atomically, so that even a power failure leaves either the old or the new content."""
        run(self._under(lease).replace(content))

    def remove(self, lease: BaseLease) -> bool:
        """Remove the file and keep its fence. Return whether there was a file."""
        return bool(run(self._under(lease).remove()))

    def _under(self, lease: BaseLease) -> _native.FencedFile:
        return _native.FencedFile(self._path, lease._write_fence())


class _Keys:
    def __init__(self, client: Any) -> None:
        self._script = client.register_script(_native.FENCED_CALL_SCRIPT)

    def _send(self, lease: BaseLease, command: str, key: str, arguments: tuple[object, ...]) -> Any:
        if len(arguments) > _MAX_ARGUMENTS:
            raise Invalid(f"the command has {len(arguments)} arguments; the limit is {_MAX_ARGUMENTS}")
        return self._script([key, _native.fence_key(key)], [lease._write_fence(), command, *arguments])


class FencedKeys(_Keys):
    """Redis keys that an older holder of your lock can no longer write. Each one's fence is in `{KEY}:fence`."""

    def call(self, lease: BaseLease, command: str, key: str, *arguments: str | bytes | float) -> Any:
        """Advance the fence, run a command on this one key, and return the server's reply."""
        return _result(lease, key, self._send(lease, command, key, arguments))


class AsyncFencedKeys(_Keys):
    """`FencedKeys` for a client of `redis.asyncio`."""

    async def call(self, lease: BaseLease, command: str, key: str, *arguments: str | bytes | float) -> Any:
        """Advance the fence, run a command on this one key, and return the server's reply."""
        return _result(lease, key, await self._send(lease, command, key, arguments))


def _result(lease: BaseLease, key: str, reply: list[Any]) -> Any:
    accepted, value = reply
    if accepted:
        return value
    raise Stale(
        f"{key} has seen the newer fence {int(value)}, so the lock has passed on, or another lock has written it; "
        "nothing was written",
        lock=lease.name,
    )
