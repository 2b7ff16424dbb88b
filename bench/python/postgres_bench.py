"""Measures the PostgreSQL protocol on three nodes, beside PostgreSQL with two standbys.

Both systems get the same statements from the same clients, have 2 GiB for each server, and sync a
write on two servers. They alternate for three rounds. pgbench sends prepared statements on 64
connections. everyday.py measures ordinary reads and writes.

sums        a sum by 100 groups over 10 million rows. Breccia reads its column cache, which a node
            rebuilds when it starts on reused data. conda-forge's PostgreSQL has no JIT compiler.
describe    psql's description of one of 1,000 tables, including its start and its connection
increments  `update … set n = n + 1` on one row
copy        `create table` and `copy`, against `breccia import` of the same file
non-atomic  an update of 10 million rows, against an export and an unchanged import
memory      the peak resident memory with 256 MiB, while 10 million rows are copied and changed
tpcb        pgbench's built-in script at scale 20 and `read committed`, with one and 32 clients
tpcb-kills  the same statements from 20 psycopg clients, because pgbench does not reconnect, while
            nodes are killed nine times. The history must match the outcome that each client saw.

No figure includes the compactions that follow a round. Each round opens new connections, whose
first statements are slow on PostgreSQL; a larger --seconds reduces that effect.

PostgreSQL 18 with pg_prewarm must be on the PATH or in $POSTGRES_BIN. The exit code is 1 if a
request fails or a result is wrong; a slow run does not count as a failure.
"""

import argparse
import dataclasses
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from statistics import median

import psycopg

from failures import Failure, require
from indexes_data import FIRST_KEY, PRICES, Row
from indexes_measurements import Figures, expect, ratio
from node import open_duckdb, timed
from postgres_bench_clusters import Servers
from postgres_bench_run import SMALL, Run, Sizes
from postgres_bench_tpcb import TPCB
from postgres_bench_writes import WRITES
from postgres_server import output_of
from scale import show

SHOPS = 100
COLUMNS = f"cast({FIRST_KEY} + i as text) as id, i % {SHOPS} as shop, i % {PRICES} as price"
SUM = "select shop, sum(price) from sales group by shop"
DESCRIBED_COLUMNS = [f"column_{number}" for number in range(10)]


def sums(run: Run) -> Figures:
    rows = run.sizes.sum_rows
    breccia, postgres = run.open(f"sums-{rows}", lambda it: it.load("sales", COLUMNS, rows))
    sales = f"with sales as (select {COLUMNS} from range({rows}) numbers(i))"
    expected = open_duckdb().sql(f"{sales} {SUM}").fetchall()
    node = breccia.nodes[breccia.follower()]

    def over_protocol(servers: Servers) -> Callable[[], list[Row]]:
        connection = run.enter_context(servers.connect())
        return lambda: connection.execute(SUM).fetchall()

    def over_rest() -> list[Row]:
        response = json.loads(node.request("POST", "/v1/sql", {"sql": SUM}))
        return [tuple(row.values()) for row in response["rows"]]

    def milliseconds(query: Callable[[], list[Row]]) -> float:
        found, seconds = timed(query)
        expect(found, expected)
        return seconds * 1e3

    queries = [over_protocol(breccia), over_protocol(postgres), over_rest]
    first, *_ = map(milliseconds, queries)
    repeated, baseline, rest = run.alternate(*(partial(milliseconds, it) for it in queries))
    return {
        "Breccia, ms": median(repeated),
        "PostgreSQL, ms": median(baseline),
        "Breccia over REST, ms": median(rest),
        "Breccia's first query, ms": first,
        "Breccia ÷ PostgreSQL": ratio(repeated, baseline),
    }


def describe(run: Run) -> Figures:
    tables = ["t", *(f"t{number}" for number in range(1, run.sizes.tables))]
    both = run.open(f"tables-{len(tables)}", lambda it: it.create_empty(tables, DESCRIBED_COLUMNS))

    def milliseconds(url: str) -> float:
        shown, seconds = timed(lambda: output_of(run.programs / "psql", "-X", "-c", r"\d t", url))
        columns = re.findall(r"(\w+) +\| text ", shown)
        is_right = columns == ["_key", *DESCRIBED_COLUMNS] and "PRIMARY KEY" in shown
        require(is_right, f"the description is wrong: {shown}")
        return seconds * 1e3

    urls = [servers.url() for servers in both]
    first, _ = map(milliseconds, urls)
    repeated, baseline = run.alternate(*(partial(milliseconds, url) for url in urls))
    return {
        "Breccia, ms": median(repeated),
        "PostgreSQL, ms": median(baseline),
        "Breccia's first description, ms": first,
    }


MEASUREMENTS = {"sums": sums, "describe": describe} | WRITES | TPCB


def main(about: str, measurements: Mapping[str, Callable[[Run], Figures]], defaults: Sizes) -> int:
    arguments = parse_arguments(about, list(measurements), defaults)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("postgres: terminated"))
    # The caller's settings could direct psycopg to another server.
    for variable in [name for name in os.environ if name.startswith("PG")]:
        del os.environ[variable]
    print(output_of(arguments.binary.resolve(), "--version"), end="")
    table = ["| measurement | figure | value |", "|---|---|---|"]
    has_failed = False
    for name in arguments.only:
        print(name, flush=True)
        began = time.monotonic()
        try:
            with Run(arguments) as run:
                cells = {figure: show(it) for figure, it in measurements[name](run).items()}
        except (Failure, OSError, psycopg.Error, subprocess.TimeoutExpired) as failure:
            print(f"  FAILED: {failure}")
            cells = {"result": "failed"}
            has_failed = True
        for figure, cell in cells.items():
            print(f"  {figure}: {cell}")
            table.append(f"| {name} | {figure} | {cell} |")
        print(f"  took {time.monotonic() - began:.0f} s", flush=True)
    print("", *table, sep="\n")
    if any(arguments.data.glob("*")):
        print(f"\nLater runs reuse the tables in {arguments.data}. Delete it to free the space.")
    return int(has_failed)


def parse_arguments(about: str, names: list[str], defaults: Sizes) -> argparse.Namespace:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=about, formatter_class=formatter)
    data = Path(tempfile.gettempdir()) / "breccia-bench-postgres"
    parser.add_argument("binary", type=Path)
    parser.add_argument("--only", default=",".join(names), help="default: %(default)s")
    parser.add_argument("--data", type=Path, default=data, help="default: %(default)s")
    parser.add_argument("--port", type=int, default=25_100, help="the first of 18")
    parser.add_argument("--small", action="store_true", help="use tiny sizes, to test this script")
    for name, default in dataclasses.asdict(defaults).items():
        flag = f"--{name.replace('_', '-')}"
        parser.add_argument(flag, type=int, metavar="N", help=f"default: {default}")
    arguments = parser.parse_args()
    arguments.only = arguments.only.split(",")
    for name in set(arguments.only).difference(names):
        parser.error(f"{name} is not one of {', '.join(names)}")
    if not arguments.binary.is_file():
        parser.error(f"there is no binary at {arguments.binary}")
    sizes = {name: getattr(arguments, name) for name in dataclasses.asdict(SMALL)}
    given = {name: size for name, size in sizes.items() if size is not None}
    if any(size < 1 for size in given.values()):
        parser.error("sizes and durations must be positive")
    arguments.sizes = dataclasses.replace(SMALL if arguments.small else defaults, **given)
    return arguments


if __name__ == "__main__":
    sys.exit(main(__doc__, MEASUREMENTS, Sizes()))
