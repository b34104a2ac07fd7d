"""Usage: python3 -m trial COMMAND...

Runs the shop that COMMAND starts through duplicates, restarts, a kill and a freeze, on a PostgreSQL server of its own.
Exits with 0 if the books balance, with 1 if they don't, and with 2 if the trial could not finish.
"""

import contextlib
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from trial.faults import STEPS
from trial.shop import Shop
from trial.waiting import TrialError


def run(command: list[str], folder: Path) -> int:
    """Run all steps, print the verdict, and return the exit code."""
    with contextlib.ExitStack() as stack:
        shop = Shop(command, folder, stack)
        for step in STEPS:
            print(step.__doc__, flush=True)
            step(shop)

        charged = shop.provider.charged
        print(f"\nThe provider has taken {sum(charged.values())} cents from {len(charged)} customers.")
        print(f"The ledger has {sum(shop.ledger().values())} cents.")
        discrepancies = shop.discrepancies()
    print("The books don't balance:" if discrepancies else "The books balance.", *discrepancies, sep="\n  ")
    return 1 if discrepancies else 0


def main() -> int:
    """Run the trial in a temporary folder, and show the ends of the logs if it cannot finish."""
    if len(sys.argv) < 2 or sys.argv[1].startswith("-"):
        print(__doc__, file=sys.stderr)
        return 2
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are ended too
    with tempfile.TemporaryDirectory(prefix="payments-") as folder:
        try:
            return run(sys.argv[1:], Path(folder))
        except (TrialError, OSError, subprocess.SubprocessError) as error:
            for log in sorted(Path(folder).glob("*.log")):
                print(f"--- {log.name}", *log.read_text().splitlines()[-30:], sep="\n", file=sys.stderr)
            print(f"The trial could not finish: {error}", file=sys.stderr)
            return 2


sys.exit(main())
