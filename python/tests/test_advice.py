"""The Python examples that `fencepost advise` prints."""

import json
import os
import subprocess
from pathlib import Path

import pytest
from conftest import run

import fencepost


def advised(need: str) -> str:
    advise = [os.environ["FENCEPOST_COMMAND"], "advise", "--json", "--shared", "yes", "--need", *need.split()]
    examples = json.loads(subprocess.check_output(advise))["answer"]["by_hand"]
    [text] = [example["text"] for example in examples if example["language"] == "python"]
    return str(text)


@pytest.mark.parametrize("need", ["job --breach work", "job --breach data --checks yes"])
def test_the_advised_job_does_its_work(tmp_path: Path, need: str) -> None:
    calls: list[object] = []
    names = run(advised(need), fencepost=fencepost, url=f"file:{tmp_path}", work=lambda *fence: calls.append(fence))
    names["locks"].close()
    assert len(calls) == 1


def test_the_advised_payment_charges_each_customer_once() -> None:
    charges: list[str] = []

    def charge(body: str, idempotency_key: str) -> int:
        charges.append(idempotency_key)
        if body == "slow":
            assert pay(3, "order-1", "slow") == (409, None)
        return len(charges)

    code = advised("request").replace("wait=10", "wait=0")
    pay = run(code, fencepost=fencepost, url="memory:advice", charge=charge)["pay"]
    assert pay(1, "order-1", "pro") == pay(1, "order-1", "pro") == (200, 1)
    assert pay(2, "order-1", "pro") == (200, 2)
    assert pay(3, "order-1", "slow") == (200, 3)
    assert pay(1, "order-1", "basic") == (422, None)
    assert {pay(1, key, "pro") for key in (None, "", "a\tb", "x" * 600)} == {(400, None)}
    assert pay("1/2", "3", "pro") != pay("1", "2/3", "pro")
    assert len(set(charges)) == 5
