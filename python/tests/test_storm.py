"""The package beside the other clients, under random faults."""

import os
import subprocess
import sys


def test_it_survives_a_short_storm() -> None:
    options = ["--seconds=8", "--seed=7", "--shorten=0", "--python", sys.executable]
    subprocess.run([os.environ["FENCEPOST_COMMAND"], "--store=redis/fenced", "lab", "storm", *options], check=True)
