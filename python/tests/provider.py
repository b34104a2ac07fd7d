"""The payment provider of `test_payments.py`. It notes each call in the file `charges` of the working directory."""

import os
import signal
import time
from pathlib import Path


def charge(user: object, body: bytes, idempotency_key: str) -> str:
    with open("charges", "a") as charges:
        print(idempotency_key, file=charges)
    if body == b"slow":
        time.sleep(1)
    return idempotency_key


def crash_if_due() -> None:
    if Path("crash").exists():
        Path("crash").unlink()
        os.kill(os.getpid(), signal.SIGKILL)
