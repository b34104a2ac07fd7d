"""The package beside the other clients, under random faults."""

import os
import subprocess
import sys

import pytest


@pytest.mark.load
def test_it_survives_a_short_storm() -> None:
    seed = os.environ.get("FENCEPOST_SEED", "7")
    options = ["--seconds=8", f"--seed={seed}", "--shorten=0", "--python", sys.executable]
    subprocess.run([os.environ["FENCEPOST_COMMAND"], "--store=redis/fenced", "lab", "storm", *options], check=True)
