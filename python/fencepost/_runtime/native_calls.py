"""How a thread, a greenlet or a task waits for a call to the native part.

A thread simply blocks in the call. A caller that must not block starts the call through a native `Mailbox`, and gets a
numbered `Ticket` unless the result is ready at once. The reply arrives in the mailbox under that number, and makes its
descriptor readable, which wakes the event loop.
"""

from __future__ import annotations

import asyncio
import selectors
import sys
import threading
from collections.abc import Callable
from contextvars import Context
from typing import Any
from weakref import WeakKeyDictionary, ref

from fencepost import _native, _os
from fencepost._runtime import greenlets
from fencepost._runtime.process import forward_log

# The seconds between two looks for a reply. An event has no descriptor that a thread could watch beside the mailbox's.
_LOOK_EVERY = 0.1


def run(call: _native.Call, until: Callable[[], bool] | None = None) -> Any:
    """Wait for a call to the store, without the GIL. Cancel it and return None once `until` returns True."""
    forward_log()
    if "greenlet" in sys.modules and (hub := greenlets.current_hub()):
        return greenlets.wait(hub, call, until)
    if until is None:
        return call.wait()

    mailbox = _native.Mailbox()
    ticket = mailbox.start(call)
    if not isinstance(ticket, _native.Ticket):
        return ticket
    try:
        with getattr(selectors, "PollSelector", selectors.SelectSelector)() as selector:
            selector.register(mailbox.fileno(), selectors.EVENT_READ)
            while selector.select(_LOOK_EVERY) or not until():
                for _, succeeded, value in mailbox.take():
                    if succeeded:
                        return value
                    raise value
        return None
    finally:
        ticket.cancel()
        del mailbox  # this releases a lease that has just arrived


def run_until(call: _native.Call, stop: threading.Event) -> Any:
    """Like `run`, but cancel the call and return None when `stop` is set."""
    forward_log()
    mailbox = _native.Mailbox()
    ticket = mailbox.start(call)
    if not isinstance(ticket, _native.Ticket):
        return ticket
    try:
        while not stop.wait(_LOOK_EVERY):
            forward_log()
            for _, succeeded, value in mailbox.take():
                if succeeded:
                    return value
                raise value
        return None
    finally:
        ticket.cancel()
        del mailbox  # this releases a lease that has just arrived


async def run_async(call: _native.Call, until: Callable[[], bool] | None = None) -> Any:
    """Await a call to the store. If the task is cancelled, so is the call.

    `until` is polled meanwhile. If it returns True, the call is cancelled and this returns None.
    """
    forward_log()
    loop = asyncio.get_running_loop()
    replies = _replies[loop]() if loop in _replies else None
    if replies is None:
        replies = _Replies(loop)
        # The loop keeps `replies` alive. A strong reference here would keep its waiting tasks and their locks alive.
        _replies[loop] = ref(replies)
    return await replies.run(call, until)


class _Replies:
    """Passes the replies of the Rust runtime on to the tasks of one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._mailbox = _native.Mailbox()
        self._expected: dict[int, tuple[_native.Ticket, asyncio.Future[Any]]] = {}
        # The results of tasks that have not woken yet. A result that is stored in a future would outlive the loop.
        self._results: dict[int, Any] = {}
        # The loop would keep the first caller's context variables, such as its session, for as long as it runs.
        Context().run(_os.add_reader, loop, self._mailbox.fileno(), _Reader(self))

    async def run(self, call: _native.Call, until: Callable[[], bool] | None) -> Any:
        started = self._mailbox.start(call)
        if not isinstance(started, _native.Ticket):
            return started
        number = started.number
        future = asyncio.get_running_loop().create_future()
        self._expected[number] = started, future
        try:
            while until and not (await asyncio.wait([future], timeout=_LOOK_EVERY))[0]:
                if until():
                    return None
            await future
            return self._results[number]
        finally:
            del self._expected[number]
            self._results.pop(number, None)
            started.cancel()
            # The traceback of a cancelled task may live on, and must not keep a lease that nobody gets.
            del future, started

    def deliver(self) -> None:
        for number, succeeded, value in self._mailbox.take():
            _, future = self._expected.get(number, (None, None))
            if future is None or future.done():
                continue  # its task was cancelled; a lease is released as it is dropped here
            if succeeded:
                self._results[number] = value
                future.set_result(None)
            else:
                future.set_exception(value)

    def abandon(self) -> None:
        """Cancel the calls, and drop the replies that have arrived. That releases their leases."""
        for ticket, _ in list(self._expected.values()):
            ticket.cancel()
        self._results.clear()
        del self._mailbox


class _Reader:
    """Abandons the calls when the event loop closes. Only the loop refers to this object, and tasks can outlive it."""

    def __init__(self, replies: _Replies) -> None:
        self._replies = replies

    def __call__(self) -> None:
        self._replies.deliver()

    def __del__(self) -> None:
        self._replies.abandon()


_replies: WeakKeyDictionary[asyncio.AbstractEventLoop, ref[_Replies]] = WeakKeyDictionary()
