"""A mock payment provider. Like a real one, it charges once for each idempotency key, and repeats its first answer."""

from __future__ import annotations

import contextlib
import json
import threading
from collections import Counter
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from trial.waiting import PATIENCE_SECONDS


class Provider(ThreadingHTTPServer):
    """Serves `POST /charges`, and declines each account whose name contains "broke"."""

    request_queue_size = 100

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.calls = Counter[str]()
        """The number of requests for each account."""
        self.charged = Counter[str]()
        """The cents that each account has paid."""
        self.failing: set[str] = set()
        """The accounts whose requests get a 503, and no charge."""
        self._answers: dict[str, int] = {}
        self._gates: dict[str, threading.Event] = {}
        self._lock = threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    @contextlib.contextmanager
    def withholding(self, *accounts: str) -> Iterator[None]:
        """Charge these accounts as usual, but reply only at the end of the block, so that a fault can come between."""
        gate = threading.Event()
        self._gates.update(dict.fromkeys(accounts, gate))
        try:
            yield
        finally:
            gate.set()

    def charge(self, key: str, account: str, amount: int) -> int:
        """Return the HTTP status."""
        with self._lock:
            if account not in self.failing and key not in self._answers:
                self._answers[key] = 402 if "broke" in account else 200
                if self._answers[key] == 200:
                    self.charged[account] += amount
            status = 503 if account in self.failing else self._answers[key]
            self.calls[account] += 1
        if gate := self._gates.get(account):
            gate.wait(PATIENCE_SECONDS)
        return status


class _Handler(BaseHTTPRequestHandler):
    server: Provider

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # the replica has been killed
            super().handle()

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if body:  # a replica can die between its headers and its body
            payment = json.loads(body)
            self.send_response(self.server.charge(self.headers["Idempotency-Key"], **payment))
            self.send_header("Content-Length", "0")
            self.end_headers()

    def log_message(self, *_: object) -> None:
        pass
