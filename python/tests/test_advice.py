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


def test_the_advised_invitation_is_sent_once_for_each_customer() -> None:
    mails: list[str] = []

    def send_invitation(body: str, idempotency_key: str) -> int:
        mails.append(idempotency_key)
        if body == "slow":
            assert invite(3, "invite-1", "slow") == (409, None)
        return len(mails)

    code = advised("request").replace("wait=10", "wait=0")
    invite = run(code, fencepost=fencepost, url="memory:advice", send_invitation=send_invitation)["invite"]
    assert invite(1, "invite-1", "to ann") == invite(1, "invite-1", "to ann") == (200, 1)
    assert invite(2, "invite-1", "to ann") == (200, 2)
    assert invite(3, "invite-1", "slow") == (200, 3)
    assert invite(1, "invite-1", "to bob") == (422, None)
    assert {invite(1, key, "to ann") for key in (None, "", "a\tb", "x" * 600)} == {(400, None)}
    assert invite("1/2", "3", "to ann") != invite("1", "2/3", "to ann")
    assert len(set(mails)) == 5
