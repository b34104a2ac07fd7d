"""Waiting under gevent and eventlet, where a blocked thread would stop all greenlets."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from importlib import import_module
from typing import Any, NamedTuple

from fencepost import _native
from fencepost._os import is_first_thread
from fencepost._runtime.process import forward_log

# The seconds between two times that the reader forwards log records. Under gevent and eventlet, no thread does that.
_TICK = 0.2


class Hub(NamedTuple):
    """What this module needs of gevent or eventlet."""

    spawn: Callable[..., Any]
    select: Callable[..., Any]
    semaphore: Callable[[int], Any]


def current_hub() -> Hub | None:
    """Return the hub to which the caller can yield. Native worker threads and the hub's own callbacks have none."""
    try:
        return _gevent_hub(sys.modules.get("gevent")) or _eventlet_hub(sys.modules.get("eventlet"))
    except AttributeError:  # another thread is importing the library
        return None


def _gevent_hub(gevent: Any) -> Hub | None:
    if gevent is None:
        return None
    current = gevent.getcurrent()
    is_patched = "gevent.monkey" in sys.modules and gevent.monkey.is_module_patched("socket") and is_first_thread()
    if isinstance(current, gevent.Greenlet) or (is_patched and current is not gevent.get_hub()):
        return Hub(gevent.spawn, import_module("gevent.select").select, import_module("gevent.lock").Semaphore)
    return None


def _eventlet_hub(eventlet: Any) -> Hub | None:
    is_patched = eventlet is not None and eventlet.patcher.is_monkey_patched("socket") and is_first_thread()
    if is_patched and eventlet.getcurrent() is not eventlet.hubs.get_hub().greenlet:
        return Hub(eventlet.spawn, import_module("eventlet.green.select").select, eventlet.Semaphore)
    return None


def wait(hub: Hub, call: _native.Call, until: Callable[[], bool] | None) -> Any:
    """Wait for a call while other greenlets run. If this one is killed or times out, the call is cancelled."""
    thread = threading.get_native_id()
    if thread not in _readers:
        _readers[thread] = _Reader(hub, thread)
    return _readers[thread].wait(call, until)


class _Reader:
    """A greenlet that passes results on to the others of its thread. It ends when none waits any more."""

    def __init__(self, hub: Hub, thread: int) -> None:
        self._hub = hub
        self._thread = thread
        self._mailbox = _native.Mailbox()
        self._waiting: dict[int, Any] = {}
        self._results: dict[int, tuple[bool, Any]] = {}
        hub.spawn(self._read)

    def wait(self, call: _native.Call, until: Callable[[], bool] | None) -> Any:
        ticket = self._mailbox.start(call)
        if not isinstance(ticket, _native.Ticket):
            return ticket
        arrived = self._waiting[ticket.number] = self._hub.semaphore(0)
        try:
            while not arrived.acquire(timeout=_TICK if until else None):
                if until and until():
                    return None
            succeeded, value = self._results[ticket.number]
        finally:
            del self._waiting[ticket.number]
            self._results.pop(ticket.number, None)
            ticket.cancel()
        if succeeded:
            return value
        raise value

    def _read(self) -> None:
        try:
            while self._step():
                forward_log()
        finally:
            if self._waiting and self._is_at_home():
                self._hub.spawn(self._read)  # a signal's handler has raised in this greenlet
            else:
                del _readers[self._thread]
                del self._mailbox  # this releases a lease that arrives for a cancelled call

    def _is_at_home(self) -> bool:
        """Return False in the child of a fork, where greenlets live on but the mailbox is the parent's."""
        return self._thread == threading.get_native_id()

    def _step(self) -> bool:
        readable = self._is_at_home() and self._hub.select([self._mailbox.fileno()], [], [], _TICK)[0]
        if not self._is_at_home():
            return False
        for number, succeeded, value in self._mailbox.take():
            if number in self._waiting:
                self._results[number] = succeeded, value
                self._waiting[number].release()
        return bool(readable or self._waiting)


_readers: dict[int, _Reader] = {}
