"""The command line of `scripts/measure`."""

from __future__ import annotations

import argparse
import os
import sys
import time
import traceback
from collections import Counter

from benchmark import counts, fenced, fleet, hot, once, page, release, servers, transactions
from benchmark.comparison import LANGUAGES
from benchmark.contenders import PEERS


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("scripts/measure")
    commands = parser.add_subparsers(required=True)

    command = commands.add_parser("all", help="rewrite the figures of the manual")
    command.set_defaults(run=_all)
    command.add_argument("--only", nargs="+", choices=page.SECTIONS, default=page.SECTIONS)
    command.add_argument("--rounds", type=_positive, help=f"for the sections {', '.join(page.WITH_ROUNDS)}")

    command = commands.add_parser("release", help="compare with the last release", description=release.__doc__)
    command.set_defaults(run=_release)
    command.add_argument("commits", nargs="*", metavar="COMMIT[=PROGRAM]", help="without a program, it is built once")
    command.add_argument("--only", nargs="+", choices=release.SECTIONS, default=release.SECTIONS)
    command.add_argument("--rounds", type=_positive, default=5)

    command = commands.add_parser("hot", help="print the throughput of contended locks, and the costs of a turn")
    command.set_defaults(run=_hot)
    command.add_argument("store", choices=servers.STORES)
    command.add_argument("--processes", type=int, nargs="+", default=[1, 16])
    command.add_argument("--load", choices=hot.LOADS, default="one lock")
    command.add_argument("--distance", type=float, default=0, metavar="MS", help="an added round trip")
    command.add_argument("--seconds", type=float, default=1, help="for each line")
    command.add_argument("--peers", action="store_true", help="also measure other locks, and one UPDATE")

    command = commands.add_parser("transactions", help="print transfers in Python under row locks, and ours")
    command.set_defaults(run=_transactions)
    command.add_argument("--clients", type=_positive, default=transactions.CLIENTS)
    command.add_argument("--rounds", type=_positive, default=transactions.ROUNDS)
    command.add_argument("--seconds", type=float, default=transactions.SECONDS, help="for each method and round")

    command = commands.add_parser("fenced", help="print fenced transactions a second", description=fenced.__doc__)
    command.set_defaults(run=_fenced)
    command.add_argument("--only", nargs="+", choices=LANGUAGES, default=LANGUAGES)
    command.add_argument("--rounds", type=_positive, default=fenced.ROUNDS)
    command.add_argument("--seconds", type=float, default=fenced.SECONDS, help="for each of the 24 runs of a round")

    command = commands.add_parser("once", help="print orders with transaction_once a second", description=once.__doc__)
    command.set_defaults(run=_once)
    command.add_argument("--only", nargs="+", choices=LANGUAGES, default=LANGUAGES)
    command.add_argument("--rounds", type=_positive, default=once.ROUNDS)
    command.add_argument("--seconds", type=float, default=once.SECONDS, help="for each of the 10 runs of a round")
    command.add_argument("--keys", type=_positive, default=once.KEYS, help="the number of stored keys")

    command = commands.add_parser("counts", help="print what the server does for single hand-overs")
    command.set_defaults(run=_counts)
    command.add_argument("store", choices=["redis-always", "postgres", "mariadb", "mysql"])
    command.add_argument("--hot", action="store_true", help="queue up for the same lock again, instead of a new one")

    command = commands.add_parser("fleet", help="print what a fleet costs a shared database", description=fleet.__doc__)
    command.set_defaults(run=_fleet)
    command.add_argument("store", choices=fleet.DEFAULT_CONNECTIONS)
    command.add_argument("--small", action="store_true", help="the form of ./test --full")
    return parser


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError("it must be a whole number above 0")
    return int(text)


def _all(options: argparse.Namespace) -> None:
    page.state_version(options.only)

    failed = []
    for section in options.only:
        began = time.monotonic()
        try:
            rounds = [options.rounds] if options.rounds and section in page.WITH_ROUNDS else []
            parts = page.SECTIONS[section](*rounds)
            print(f"== {section}, {time.monotonic() - began:.0f} s", *parts.values(), sep="\n", flush=True)
            page.write(parts)
        except Exception:
            traceback.print_exc()
            failed.append(section)
    if failed:
        sys.exit(f"some sections keep their old figures; repeat them with --only {' '.join(failed)}")


def _release(options: argparse.Namespace) -> None:
    for table in release.report(options.commits or [os.environ["LAST_RELEASE"]], options.only, options.rounds):
        print(table.strip(), end="\n\n", flush=True)


def _hot(options: argparse.Namespace) -> None:
    with servers.start(options.store) as server:
        others = PEERS.get(server.scheme, []) if options.peers else []
        for contender in ["Fencepost", *others]:
            for count in options.processes:
                loads = hot.measure(server, contender, count, [options.load], options.seconds, options.distance)
                figures = [f"{value:.1f} {name}" for load in loads.values() for name, value in load.items()]
                print(f"{contender}, {count:2} processes: {', '.join(figures)}", flush=True)


def _transactions(options: argparse.Namespace) -> None:
    with servers.start("postgres") as server:
        print(transactions.report(server.url, options.clients, options.rounds, options.seconds).strip())


def _fenced(options: argparse.Namespace) -> None:
    results = {}
    for language, measured in fenced.measure(options.only, options.rounds, options.seconds):
        print(f"{language}:{fenced.report(measured)}", flush=True)
        results[language] = measured
    if set(results) == set(LANGUAGES):
        page.write({"fenced": fenced.summarise(results)})


def _once(options: argparse.Namespace) -> None:
    results = []
    for result in once.measure(options.only, options.rounds, options.seconds, options.keys):
        print(once.report([result]).strip(), flush=True)
        results.append(result)
    if set(options.only) == set(LANGUAGES) and options.keys == once.KEYS:
        page.write({"once": once.report(results)})


def _counts(options: argparse.Namespace) -> None:
    with servers.start(options.store) as server:
        names = ["hot" if options.hot else f"new-{number}" for number in range(7)]
        _warm_up, *queues = counts.hand_overs(server, names)
        for counted, times in Counter(counted for queue in queues for counted in queue).most_common():
            print(f"{times:2} times {counted}")


def _fleet(options: argparse.Namespace) -> None:
    runs = fleet.measure(options.store, small=options.small)
    print(fleet.report({options.store: runs}).strip())
    sys.exit("\n".join(fleet.excesses(runs)) or None)


if __name__ == "__main__":
    arguments = _parser().parse_args()
    arguments.run(arguments)
