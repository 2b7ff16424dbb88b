"""The sizes, servers and rounds of one measurement of postgres_bench.py."""

import argparse
import contextlib
import dataclasses
import functools
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from postgres_bench_clusters import Breccia, Postgres, Servers, Setup
from postgres_server import output_of, programs_of_18
from scale import show

CONNECTIONS = 64


@dataclasses.dataclass(frozen=True)
class Sizes:
    sum_rows: int = 10_000_000
    tables: int = 1_000
    copy_rows: int = 1_000_000
    large_rows: int = 10_000_000
    # The branches of TPC-B.
    scale: int = 20
    # Breccia flushes the end of a load within a minute of its last write.
    flush_seconds: int = 70
    kills: int = 9
    kill_clients: int = 20
    # The rows of cluster_bench.py.
    records: int = 100_000
    memory_mebibytes: int = 2048
    low_memory_mebibytes: int = 256
    # A round includes connecting, and PostgreSQL's new processes start with cold caches.
    seconds: int = 5
    rounds: int = 3


# The large statements still exceed the limits of a transaction.
SMALL = Sizes(
    sum_rows=2_000,
    tables=10,
    copy_rows=110_000,
    large_rows=110_000,
    scale=1,
    flush_seconds=1,
    kills=3,
    kill_clients=4,
    records=500,
    memory_mebibytes=256,
    seconds=3,
    rounds=1,
)


class Run(contextlib.ExitStack):
    """The servers of one measurement, which are stopped at the end of a `with` block."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        super().__init__()
        self.binary: Path = arguments.binary.resolve()
        self.sizes: Sizes = arguments.sizes
        self.data: Path = arguments.data.resolve()
        self.port: int = arguments.port

    @functools.cached_property
    def programs(self) -> Path:
        programs = programs_of_18()
        print(" ", output_of(programs / "postgres", "--version"), end="")
        return programs

    def open(self, name: str, load: Callable[[Servers], None]) -> tuple[Breccia, Postgres]:
        """Starts both systems with the data of this name."""

        def setup(system: str, port: int) -> Setup:
            # The servers store each other's addresses.
            return Setup(self.data / f"{system}-{name}-{port}", port, self.sizes.memory_mebibytes)

        breccia = Breccia(self.binary, setup("breccia", self.port))
        postgres = Postgres(self.programs, setup("postgres", self.port + Breccia.PORTS))
        with ThreadPoolExecutor() as pool:
            opening = pool.submit(self.enter_context(postgres).open, load)
            self.enter_context(breccia).open(load)
            opening.result()
        return breccia, postgres

    def scratch(self) -> Path:
        """Returns a new folder that is deleted after the measurement."""
        self.data.mkdir(parents=True, exist_ok=True)
        folder = Path(self.enter_context(tempfile.TemporaryDirectory(dir=self.data)))
        # PostgreSQL may run as another user.
        folder.chmod(0o755)
        return folder

    def empty_breccia(self, memory_mebibytes: int) -> Breccia:
        setup = Setup(self.scratch() / "breccia", self.port, memory_mebibytes)
        breccia = self.enter_context(Breccia(self.binary, setup))
        breccia.open(lambda _: None)
        return breccia

    def empty_postgres(self) -> Postgres:
        port = self.port + Breccia.PORTS
        setup = Setup(self.scratch() / "postgres", port, self.sizes.memory_mebibytes)
        postgres = self.enter_context(Postgres(self.programs, setup, measures_writes=True))
        postgres.open(lambda _: None)
        return postgres

    def alternate(self, *loads: Callable[[], float]) -> list[list[float]]:
        """Returns the figures of each load. Every other round reverses their order."""
        figures: dict[Callable[[], float], list[float]] = {load: [] for load in loads}
        for number in range(self.sizes.rounds):
            for load in reversed(loads) if number % 2 else loads:
                figures[load].append(load())
        for rounds in figures.values():
            print("  rounds:", *map(show, rounds), flush=True)
        return list(figures.values())
