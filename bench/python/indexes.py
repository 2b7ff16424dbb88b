"""Measures indexes and small queries on one node, beside PostgreSQL and SQLite.

A row has a key of ten digits, two integers and a title. The index is on the integer `due`, each of
whose values occurs in 20 scattered rows.

load     only loads the tables that are missing; later runs reuse them
lookups  gets, queries by key, and queries of 20 rows by the index, in a million rows
puts     puts that change `due`, with and without the index
build    the time and peak memory of a build on 30 million rows, on a restarted node with 256 MiB
growth   how much slower gets and queries by index are in 30 million rows than in 3 million
queue    `order by due limit 20` for a consumer that postpones each row that it finds, while four
         connections write other rows; and again after a restart

Breccia gets wrk over REST and PostgreSQL prepared statements from pgbench, each on 32 connections.
SQLite gets one Python thread. All sync their writes. Loads alternate after a round that warms up,
and wait for compactions, so the rates of puts are those of bursts. The page cache is neither
limited nor emptied, so with enough memory no figure includes reads from the disk.

PostgreSQL 15 or later must be on the PATH or in $POSTGRES_BIN. The exit code is 1 if a request
fails or a result is wrong; a slow run does not count as a failure.
"""

import argparse
import dataclasses
import functools
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

import indexes_measurements as measure
from failures import Failure
from indexes_data import GROUP_ROWS
from indexes_databases import Breccia, Postgres, Sqlite
from indexes_measurements import Run, Sizes, System
from postgres_server import find_programs, output_of
from scale import show

MEASUREMENTS = {
    "load": measure.load,
    "lookups": measure.lookups,
    "puts": measure.puts,
    "build": measure.build,
    "growth": measure.growth,
    "queue": measure.queue,
}
SYSTEMS = ["breccia", "postgres", "sqlite"]
SMALL = Sizes(rows=2_000, medium_rows=4_000, large_rows=12_000, seconds=1, rounds=1)
# The other systems are only there for orientation, and get fewer and shorter rounds.
PEER_ROUNDS_MAX = 3
PEER_SECONDS = 1


def main() -> int:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("indexes: terminated"))
    systems = [system_named(name, arguments) for name in arguments.systems]
    table: dict[str, dict[str, str]] = defaultdict(dict)
    has_failed = False
    for system in systems:
        for name in arguments.only:
            print(f"{name}: {system.name}", flush=True)
            began = time.monotonic()
            try:
                with run_of(system, arguments) as run:
                    cells = {figure: show(it) for figure, it in MEASUREMENTS[name](run).items()}
            except (Failure, OSError, sqlite3.Error, subprocess.TimeoutExpired) as failure:
                print(f"  FAILED: {failure}")
                cells = {"result": "failed"}
                has_failed = True
            for figure, cell in cells.items():
                print(f"  {figure}: {cell}")
                table[f"{name} | {figure}"][system.name] = cell
            print(f"  took {time.monotonic() - began:.0f} s", flush=True)
    print("\n| measurement | figure |", " | ".join(arguments.systems), "|")
    print("|---" * (2 + len(systems)) + "|")
    for figure, cells in table.items():
        print(f"| {figure} |", " | ".join(cells.get(it, "") for it in arguments.systems), "|")
    print(f"\nThe next run reuses the tables in {arguments.data}. Delete it to free the space.")
    return int(has_failed)


def parse_arguments() -> argparse.Namespace:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    data = Path(tempfile.gettempdir()) / "breccia-bench-indexes"
    parser.add_argument("binary", type=Path)
    parser.add_argument("--only", default=",".join(MEASUREMENTS), help="default: %(default)s")
    parser.add_argument("--systems", default=",".join(SYSTEMS), help="default: %(default)s")
    parser.add_argument("--data", type=Path, default=data, help="default: %(default)s")
    parser.add_argument("--port", type=int, default=25_000, help="the first of nine")
    parser.add_argument("--small", action="store_true", help="use tiny sizes, to test this script")
    for name, default in dataclasses.asdict(Sizes()).items():
        flag = f"--{name.replace('_', '-')}"
        parser.add_argument(flag, type=int, metavar="N", help=f"default: {default}")
    arguments = parser.parse_args()
    arguments.only = arguments.only.split(",")
    arguments.systems = arguments.systems.split(",")
    for names, known in ((arguments.only, list(MEASUREMENTS)), (arguments.systems, SYSTEMS)):
        for name in set(names).difference(known):
            parser.error(f"{name} is not one of {', '.join(known)}")
    if not arguments.binary.is_file():
        parser.error(f"there is no binary at {arguments.binary}")
    given = {name: it for name in dataclasses.asdict(SMALL) if (it := getattr(arguments, name))}
    sizes = arguments.sizes = dataclasses.replace(SMALL if arguments.small else Sizes(), **given)
    rows = [sizes.rows, sizes.medium_rows, sizes.large_rows]
    if rows != sorted(set(rows)) or any(count % GROUP_ROWS for count in rows):
        parser.error(f"the numbers of rows must be increasing multiples of {GROUP_ROWS}")
    if sizes.rows < SMALL.rows or sizes.large_rows < SMALL.large_rows:
        parser.error(f"the minimum is --rows {SMALL.rows} --large-rows {SMALL.large_rows}")
    return arguments


def system_named(name: str, arguments: argparse.Namespace) -> System:
    """Finds a system, and prints its version."""
    if name == "sqlite":
        print("SQLite", sqlite3.sqlite_version)
        return System(name, Sqlite)
    if name == "breccia":
        print(output_of(arguments.binary.resolve(), "--version"), end="")
        return System(name, functools.partial(Breccia, arguments.binary.resolve()))
    programs = find_programs()
    if not programs:
        sys.exit(
            "indexes: cannot find postgres: set POSTGRES_BIN to the directory of PostgreSQL's "
            "programs, or choose the systems breccia,sqlite"
        )
    print(output_of(programs / "postgres", "--version"), end="")
    return System(name, functools.partial(Postgres, programs))


def run_of(system: System, arguments: argparse.Namespace) -> Run:
    sizes = arguments.sizes
    if system.name != "breccia":
        rounds = min(sizes.rounds, PEER_ROUNDS_MAX)
        sizes = dataclasses.replace(sizes, rounds=rounds, seconds=PEER_SECONDS)
    return Run(system, sizes, arguments.data.resolve(), arguments.port)


if __name__ == "__main__":
    sys.exit(main())
