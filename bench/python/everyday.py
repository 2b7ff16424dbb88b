"""Measures the statements that applications send, on three nodes beside PostgreSQL with two standbys.

everyday.toml has the statements, and everyday_data.py the tables. Each server has 1 GiB, and both
systems sync a write on two servers. pgbench draws uniform values, and connects each client to a
random node. A single client uses a node that does not lead the meta shard.

Before a kind is measured, five runs must give the same rows, types and counts on both systems. After
a round of writes, a sum or count must match the number of runs. The first second of a round is
omitted, because PostgreSQL's new processes start with cold caches, unless a client then completes
fewer than five runs. The figures of the loads, `first-scan` and `index-build` are per row.

Processor time is that of all three servers. Shards and rows read are means from `explain analyze`,
summed over the lookups of a query, so a shard can count several times. No figure includes the
compactions and vacuuming after a round.

The exit code is 1 if a statement fails or the results differ. A ratio below the required one is
marked in the report, but does not count as a failure.

To profile a node, add --hold. The servers then keep running, and scripts/KIND.sh in the data folder
repeats a kind on Breccia; it passes further arguments, such as -T30, to pgbench.
"""

import argparse
import contextlib
import fnmatch
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from statistics import geometric_mean, mean, median
from typing import TypeVar

import psycopg

from everyday_data import NOMINAL_ROWS, Shop
from everyday_kinds import Kind, compare, read_kinds
from everyday_rounds import SCAN, STEPS, Load, load_steps, session_of
from failures import Failure
from indexes_measurements import ratio
from paired import Round
from postgres_bench_clusters import Breccia, Postgres, Servers, Setup
from postgres_server import ENVIRONMENT, output_of, programs_of_18
from postgres_session import Plan, Request
from scale import show

Measured = TypeVar("Measured")

MEMORY_MEBIBYTES = 1024
ROWS_MIN = 10_000
FAILURES = (Failure, OSError, psycopg.Error, subprocess.TimeoutExpired)
HEADINGS = [
    *["kind", "Breccia /s", "PostgreSQL /s", "ratio", "required"],
    *["Breccia CPU µs", "PostgreSQL CPU µs", "shards", "rows read", "executor"],
]


@dataclass(frozen=True)
class Line:
    name: str
    breccia: list[Round]
    postgres: list[Round]
    required: float = 0
    plans: list[Plan] = field(default_factory=list)

    def ratio(self) -> float:
        return ratio([it.rate for it in self.breccia], [it.rate for it in self.postgres])

    def is_missed(self) -> bool:
        return self.ratio() < self.required

    def cells(self) -> list[str]:
        both = (self.breccia, self.postgres)
        explained = ["", "", ""]
        if self.plans:
            explained = [
                show(mean(it.shards for it in self.plans)),
                show(mean(it.rows_read for it in self.plans)),
                ", ".join(sorted({it.executor for it in self.plans})),
            ]
        return [
            self.name,
            *(show(median(it.rate for it in rounds)) for rounds in both),
            f"{self.ratio():.2f}" if self.ratio() >= 0.1 else f"{self.ratio():.2g}",
            f"{self.required or ''}{' missed' if self.is_missed() else ''}",
            *(show(median(it.cpu_microseconds for it in rounds)) for rounds in both),
            *explained,
        ]


class Comparison(contextlib.ExitStack):
    """Both systems with the shop's tables. They are stopped at the end of a `with` block."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        super().__init__()
        self.arguments = arguments
        self.programs = programs_of_18()
        self.shop = Shop(arguments.rows)
        self.folder: Path = arguments.data or Path(self.temporary_folder())
        self.folder.mkdir(parents=True, exist_ok=True)
        self.files = Path(self.temporary_folder())
        self.breccia = Breccia(arguments.binary, self.setup("breccia", arguments.port))
        setup = self.setup("postgres", arguments.port + Breccia.PORTS)
        self.postgres = Postgres(self.programs, setup, measures_writes=True)
        self.turns = 0

    def temporary_folder(self) -> str:
        folder = self.enter_context(tempfile.TemporaryDirectory(prefix="breccia-everyday-"))
        # PostgreSQL may run as another user.
        os.chmod(folder, 0o755)
        return folder

    def setup(self, system: str, port: int) -> Setup:
        # The servers store each other's addresses.
        folder = self.folder / f"{system}-{self.arguments.rows}-{port}"
        return Setup(folder, port, MEMORY_MEBIBYTES)

    def open(self) -> None:
        self.enter_context(self.postgres).open(self.load)
        if not (self.breccia.setup.folder / "loaded").exists():
            # After the restart, the rows are in files, as they are when the data is reused.
            with Breccia(self.arguments.binary, self.breccia.setup) as loading:
                loading.open(self.load)
        self.enter_context(self.breccia).open(self.load)

    def load(self, servers: Servers) -> None:
        for table in self.shop.tables():
            if table.rows and not (self.files / table.name).exists():
                table.write_csv(self.files)
            table.load(servers, self.files)
        if servers is self.postgres:
            self.postgres.write("checkpoint")

    def alternate(self, measure: Callable[[Servers], Measured]) -> list[list[Measured]]:
        """Returns Breccia's rounds and PostgreSQL's. They take turns at going first."""
        rounds: dict[Servers, list[Measured]] = {self.breccia: [], self.postgres: []}
        for _ in range(self.arguments.rounds):
            self.turns += 1
            for servers in reversed(rounds) if self.turns % 2 else rounds:
                rounds[servers].append(measure(servers))
        return list(rounds.values())

    def save_script(self, kind: Kind) -> Load:
        script = self.folder / "scripts" / f"{kind.name}.sql"
        script.parent.mkdir(exist_ok=True)
        script.write_text(kind.script(self.shop.variables()))
        pgbench = self.programs / "pgbench"
        load = Load(pgbench, kind, script, self.arguments.seconds, self.arguments.threads)
        load.save_command(self.breccia, script.with_suffix(".sh"))
        return load

    def measure_kind(self, kind: Kind) -> Iterator[Line]:
        with session_of(self.breccia) as breccia, session_of(self.postgres) as postgres:
            kind.compare(breccia, postgres, self.shop.variables())
            plans = kind.plans(breccia, self.shop.variables())
        found, baseline = self.alternate(self.save_script(kind).round)
        yield Line(kind.name, found, baseline, kind.required, plans)

    def measure_steps(self, names: list[str]) -> Iterator[Line]:
        table = self.shop.ledger()
        table.write_csv(self.files)
        found, baseline = self.alternate(lambda it: load_steps(it, table, self.files))
        with session_of(self.breccia) as breccia, session_of(self.postgres) as postgres:
            for sql in (SCAN, f"select * from {table.name} where account < 10"):
                compare(Request(sql), breccia, postgres)
        for name in names:
            yield Line(name, [it[name] for it in found], [it[name] for it in baseline])

    def hold(self, kinds: list[Kind]) -> None:
        for kind in kinds:
            self.save_script(kind)
        print("\nThe nodes have the process ids", *(it.running().pid for it in self.breccia.nodes))
        print(f"Breccia: {self.breccia.url()}\nPostgreSQL: {self.postgres.url()}")
        print(f"Scripts: {self.folder / 'scripts'}")
        print(f"To stop the servers, press Ctrl-C or kill process {os.getpid()}.", flush=True)
        with contextlib.suppress(KeyboardInterrupt):
            signal.pause()


def print_row(cells: list[str]) -> None:
    name, *figures = cells
    padded = (it.rjust(max(len(to), 10)) for it, to in zip(figures, HEADINGS[1:], strict=True))
    print("|", " | ".join([name.ljust(17), *padded]), "|", flush=True)


def report(measurements: dict[str, Iterator[Line]]) -> list[str]:
    """Prints each line as it is measured, and returns the names of the failed measurements."""
    print()
    print_row(HEADINGS)
    print_row(["---"] * len(HEADINGS))
    lines = []
    failed = []
    for name, measurement in measurements.items():
        try:
            for line in measurement:
                lines.append(line)
                print_row(line.cells())
        except FAILURES as failure:
            failed.append(name)
            print(f"{name} FAILED: {str(failure)[:2000]}", flush=True)
    if lines:
        overall = geometric_mean(it.ratio() for it in lines)
        print(f"\nThe geometric mean of {len(lines)} ratios is {overall:.2f}.")
    print(
        "Below the required ratio:", ", ".join(it.name for it in lines if it.is_missed()) or "none"
    )
    print("Failed:", ", ".join(failed) or "none")
    return failed


def main() -> int:
    kinds = read_kinds()
    arguments = parse_arguments([*kinds, *STEPS])
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("everyday: terminated"))
    for name in os.environ.keys() - ENVIRONMENT.keys():
        del os.environ[name]
    began = time.monotonic()
    with Comparison(arguments) as comparison:
        for program in (arguments.binary, comparison.programs / "postgres"):
            print(output_of(program, "--version"), end="", flush=True)
        comparison.open()
        chosen = [kinds[name] for name in arguments.only if name in kinds]
        measurements = {kind.name: comparison.measure_kind(kind) for kind in chosen}
        if steps := [name for name in arguments.only if name in STEPS]:
            measurements[", ".join(steps)] = comparison.measure_steps(steps)
        failed = report(measurements)
        print(f"The run took {time.monotonic() - began:.0f} s.")
        if arguments.hold:
            comparison.hold(list(kinds.values()))
    return int(bool(failed))


def parse_arguments(names: list[str]) -> argparse.Namespace:
    about = f"{__doc__}\nThe kinds are: {', '.join(names)}"
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=about, formatter_class=formatter)
    add = parser.add_argument
    add("binary", type=absolute)
    add("--only", default="*", help="kinds or patterns, such as key,join-*; default: all")
    add("--seconds", type=int, default=2, help="of a round after its warm-up; default: %(default)s")
    add("--rounds", type=int, default=1, help="of each kind and system; default: %(default)s")
    # With a single thread, pgbench leaves PostgreSQL idle for part of the time.
    add("--threads", type=int, default=len(os.sched_getaffinity(0)), help="default: the cores")
    add("--rows", type=int, default=NOMINAL_ROWS, help="in all tables; default: %(default)s")
    add("--data", type=absolute, help="keep the tables in this folder, and reuse them")
    add("--hold", action="store_true", help="keep the servers running after the report")
    add("--port", type=int, default=25_200, help="the first of 15; default: %(default)s")
    arguments = parser.parse_args()
    patterns = arguments.only.split(",")
    for pattern in patterns:
        if not fnmatch.filter(names, pattern):
            parser.error(f"{pattern} matches none of {', '.join(names)}")
    arguments.only = [name for name in names if any(fnmatch.fnmatch(name, it) for it in patterns)]
    if not arguments.binary.is_file():
        parser.error(f"there is no binary at {arguments.binary}")
    if min(arguments.seconds, arguments.rounds, arguments.threads) < 1 or arguments.rows < ROWS_MIN:
        parser.error(f"--seconds, --rounds and --threads must be at least 1, and --rows {ROWS_MIN}")
    return arguments


def absolute(path: str) -> Path:
    return Path(path).resolve()


if __name__ == "__main__":
    try:
        sys.exit(main())
    except FAILURES as failure:
        sys.exit(f"everyday: {failure}")
