"""Customers, who post a multipart form as a browser does."""

from __future__ import annotations

import contextlib
import uuid
from http.client import HTTPConnection, HTTPException
from typing import NamedTuple

from trial.waiting import PATIENCE_SECONDS


class Answer(NamedTuple):
    """What a customer has heard."""

    status: int
    is_replay: bool = False


NO_ANSWER = Answer(0)


class Order:
    """One attempt to order. All customers send the same key, so a shop has to keep their accounts apart."""

    def __init__(self, port: int, account: str, item: str = "tea", key: str = "1") -> None:
        boundary = uuid.uuid4().hex
        form = f'--{boundary}\r\nContent-Disposition: form-data; name="item"\r\n\r\n{item}\r\n--{boundary}--\r\n'
        content_type = f"multipart/form-data; boundary={boundary}"
        headers = {"Account": account, "Idempotency-Key": key, "Content-Type": content_type}
        self._connection = HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS)
        with contextlib.suppress(OSError):  # `answer` reports it
            self._connection.request("POST", "/orders", form, headers)

    def answer(self) -> Answer:
        """Wait for the response."""
        with contextlib.closing(self._connection), contextlib.suppress(OSError, HTTPException):
            if self._connection.sock:
                response = self._connection.getresponse()
                return Answer(response.status, response.getheader("Idempotent-Replayed") == "true")
        return NO_ANSWER

    def hang_up(self) -> None:
        """Leave without the response."""
        self._connection.close()
