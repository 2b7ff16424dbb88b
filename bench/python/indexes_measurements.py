"""The measurements of indexes.py, each of which runs on one system."""

import contextlib
import random
import shutil
import statistics
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from failures import require
from indexes_data import LATER, NEXT, QUERIES, Database, Offers, Request, Row, Setup
from node import timed

Figures = dict[str, float]

CONNECTIONS = 32
BACKGROUND_WRITERS = 4
VERIFIED_GROUPS = 20
PORTS_PER_DATABASE = 3
# The consumer takes at most this many groups of rows under writes.
QUEUE_GROUPS_MAX = 500
QUERIES_AFTER_RESTART = 21


@dataclass(frozen=True)
class Sizes:
    rows: int = 1_000_000
    medium_rows: int = 3_000_000
    large_rows: int = 30_000_000
    memory_mebibytes: int = 1024
    # The memory for the medium and the large table.
    tight_memory_mebibytes: int = 256
    seconds: int = 2
    rounds: int = 5


@dataclass(frozen=True)
class System:
    name: str
    create: Callable[[Setup], Database]


@dataclass(frozen=True)
class Load:
    database: Database
    request: Request
    connections: int = CONNECTIONS


class Run(contextlib.ExitStack):
    """The databases of one measurement, which are stopped at the end of a `with` block."""

    def __init__(self, system: System, sizes: Sizes, folder: Path, port: int) -> None:
        super().__init__()
        self.system = system
        self.sizes = sizes
        self.folder = folder
        self.port = port

    def kept(self, rows: int) -> Database:
        """Opens a table that later runs reuse."""
        return self.open(self.system, self.folder / f"{self.system.name}-{rows}", rows)

    def indexed(self, rows: int) -> Database:
        database = self.kept(rows)
        database.create_index()
        database.settle()
        verify(database)
        return database

    def scratch(self, system: System) -> Database:
        """Loads a table that may be overwritten."""
        folder = self.folder / f"scratch-{self.port}"
        shutil.rmtree(folder, ignore_errors=True)
        self.callback(shutil.rmtree, folder)
        return self.open(system, folder, self.sizes.rows)

    def open(self, system: System, folder: Path, rows: int) -> Database:
        is_loaded = (folder / "loaded").exists()
        if not is_loaded:
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir(parents=True)
        sizes = self.sizes
        memory = sizes.memory_mebibytes if rows == sizes.rows else sizes.tight_memory_mebibytes
        database = system.create(Setup(folder, self.port, Offers(rows), memory))
        self.port += PORTS_PER_DATABASE
        self.callback(database.stop)
        database.start()
        if not is_loaded:
            print(f"  loading {rows:,} rows into {system.name}", end="", flush=True)
            print(f": {timed(database.load)[1]:.1f} s", flush=True)
            (folder / "loaded").touch()
        undo_postponements(database)
        database.settle()
        return database

    def rates(self, *loads: Load) -> list[list[float]]:
        """Returns the rates of each load in alternating rounds, after a round that warms up."""
        rates: dict[Load, list[float]] = {load: [] for load in loads}
        for number in range(self.sizes.rounds + 1):
            for load in reversed(rates) if number % 2 else rates:
                rate = load.database.rate(load.request, self.sizes.seconds, load.connections)
                rates[load].append(rate)
                load.database.settle()
        return [rates[load][1:] for load in loads]


def expect(found: list[Row], expected: list[Row]) -> None:
    texts = [sorted(tuple(map(str, row)) for row in rows) for rows in (found, expected)]
    require(texts[0] == texts[1], f"a query returned {found} instead of {expected}")


def verify(database: Database) -> None:
    """Checks a sample of the queries, because the load generators only count errors."""
    for due in random.sample(range(database.offers.groups), VERIFIED_GROUPS):
        rows = database.offers.group(due)
        expect(database.query(QUERIES[Request.BY_INDEX], due), rows)
        key, _, price, _ = rows[0]
        expect(database.query(QUERIES[Request.BY_KEY], key), [(price,)])


def ratio(rates: list[float], baselines: list[float]) -> float:
    return statistics.median(rate / base for rate, base in zip(rates, baselines, strict=True))


def load(run: Run) -> Figures:
    for rows in (run.sizes.rows, run.sizes.medium_rows, run.sizes.large_rows):
        run.kept(rows)
    return {}


def lookups(run: Run) -> Figures:
    database = run.indexed(run.sizes.rows)
    requests = (database.get, Request.BY_KEY, Request.BY_INDEX)
    gets, by_key, by_index = run.rates(*(Load(database, request) for request in requests))
    verify(database)
    figures = {
        "queries by key/s": statistics.median(by_key),
        "queries of 20 rows by index/s": statistics.median(by_index),
        "by index ÷ get": ratio(by_index, gets),
    }
    if database.get is Request.GET:
        figures |= {"gets/s": statistics.median(gets), "by key ÷ get": ratio(by_key, gets)}
    return figures


def puts(run: Run) -> Figures:
    plain = run.scratch(run.system)
    indexed = run.scratch(run.system)
    indexed.create_index()
    without, with_index = run.rates(Load(plain, Request.PUT), Load(indexed, Request.PUT))
    # The index cannot serve the expression.
    latest = "select _key, due from offers order by {} desc, _key limit 100"
    scanned = indexed.query(latest.format("abs(due)"))
    require(int(scanned[0][1]) >= LATER, "the puts have changed no row")
    expect(indexed.query(latest.format("due")), scanned)
    return {
        "puts/s without an index": statistics.median(without),
        "puts/s with one": statistics.median(with_index),
        "with ÷ without": ratio(with_index, without),
    }


def build(run: Run) -> Figures:
    database = run.kept(run.sizes.large_rows)
    database.drop_index()
    database.settle()
    database.stop()
    database.start()
    before = database.peak_mebibytes()
    figures = {"seconds": timed(database.create_index)[1]}
    database.settle()
    if before and (peak := database.peak_mebibytes()):
        figures["resident MiB before"] = before
        figures["resident MiB at the peak"] = peak
        figures["peak ÷ --memory"] = peak / database.setup.memory_mebibytes
    verify(database)
    return figures


def growth(run: Run) -> Figures:
    medium = run.indexed(run.sizes.medium_rows)
    large = run.indexed(run.sizes.large_rows)
    for database in (medium, large):
        read_files(database.setup.folder)
    figures = {}
    ratios = {}
    for name, request in {"gets": large.get, "queries by index": Request.BY_INDEX}.items():
        of_medium, of_large = run.rates(Load(medium, request), Load(large, request))
        figures[f"{name}/s at {medium.offers.rows:,} rows"] = statistics.median(of_medium)
        figures[f"{name}/s at {large.offers.rows:,} rows"] = statistics.median(of_large)
        figures[f"ratio of the {name}"] = ratios[request] = ratio(of_large, of_medium)
    figures["ratio of the queries ÷ that of the gets"] = (
        ratios[Request.BY_INDEX] / ratios[large.get]
    )
    return figures


def read_files(folder: Path) -> None:
    """Fills the page cache, so that a reused table starts like one that was just loaded."""
    for path in filter(Path.is_file, folder.rglob("*")):
        with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
            while file.read(1 << 20):
                pass


def queue(run: Run) -> Figures:
    database = run.indexed(run.sizes.large_rows)
    (database.setup.folder / "postponed").touch()
    consumer = consume(database)
    figures = {}
    with ThreadPoolExecutor() as pool:

        def under_writes(when: str, count_max: int, seconds: int) -> list[float]:
            if not database.has_concurrent_writers:
                return [next(consumer) for _ in range(count_max)]
            writers = pool.submit(database.rate, Request.PUT_OTHER, seconds, BACKGROUND_WRITERS)
            times = [next(consumer)]
            while len(times) < count_max and not writers.done():
                times.append(next(consumer))
            figures[f"other writes/s {when}"] = writers.result()
            return times

        before = under_writes("before the restart", QUEUE_GROUPS_MAX, 3 * run.sizes.seconds)
        database.stop()
        database.start()
        after = under_writes("after the restart", QUERIES_AFTER_RESTART, run.sizes.seconds)
    undo_postponements(database)
    return {
        "next 20, median ms": statistics.median(before),
        "next 20, slowest ms": max(before),
        "next 20 after a restart, first ms": after[0],
        "next 20 after a restart, median ms": statistics.median(after),
    } | figures


def consume(database: Database) -> Iterator[float]:
    """Finds the next rows and postpones them, and yields the milliseconds of each query."""
    for due in range(database.offers.groups):
        found, seconds = timed(lambda: database.query(NEXT))
        rows = database.offers.group(due)
        expect(found, rows)
        database.put([(key, LATER + due, *rest) for key, _, *rest in rows])
        yield seconds * 1e3


def undo_postponements(database: Database) -> None:
    """Restores the rows that `queue` has changed, even if it was interrupted."""
    marker = database.setup.folder / "postponed"
    if marker.exists():
        database.settle()
        groups = range(QUEUE_GROUPS_MAX + QUERIES_AFTER_RESTART)
        database.put([row for due in groups for row in database.offers.group(due)])
        marker.unlink()
