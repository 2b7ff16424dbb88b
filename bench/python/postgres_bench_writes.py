"""The measurements of postgres_bench.py that write to typed tables."""

import re
import subprocess
from functools import partial
from pathlib import Path
from statistics import median

import psycopg

from failures import Failure, require
from indexes_data import PRICES, TITLE
from indexes_measurements import Figures, expect, ratio
from node import open_duckdb, timed
from postgres_bench_clusters import Breccia, Servers
from postgres_bench_run import CONNECTIONS, Run
from postgres_server import output_of
from scale_cluster import COMMAND_SECONDS_MAX, ENVIRONMENT
from scale_proxy import NODE_HOST

CREATE = (
    "create table stock (id bigint primary key, n bigint not null check (n >= 0),"
    " price bigint, title text)"
)
INCREMENT = "update stock set n = n + 1"
TRANSACTION_ROWS_MAX = 100_000
# This many rows are also within a transaction's limit on bytes.
ATOMIC_ROWS = 50_000


class Stock:
    """A CSV file of rows whose `n` is 0, so that its sum counts the later writes."""

    def __init__(self, run: Run, rows: int) -> None:
        self.psql = run.programs / "psql"
        self.rows = rows
        self.file = run.scratch() / "stock.csv"
        columns = f"i as id, 0 as n, i % {PRICES} as price, '{TITLE}' || i as title"
        query = f"select {columns} from range({rows}) numbers(i)"
        open_duckdb().sql(query).write_csv(str(self.file), header=True)

    def copy(self, servers: Servers) -> float:
        """Creates and loads the typed table `stock`, and returns the rows per second."""
        commands = ["-c", CREATE, "-c", "copy stock from stdin (format csv, header)"]
        psql = partial(output_of, self.psql, "-X", "-vON_ERROR_STOP=1", *commands, servers.url())
        with open(self.file) as file:
            _, seconds = timed(lambda: psql(stdin=file))
        self.verify(servers, "stock", 0)
        return self.rows / seconds

    def import_untyped(self, breccia: Breccia) -> float:
        """Creates and loads the table `untyped`, and returns the rows per second."""
        node = breccia.nodes[breccia.follower()]
        _, seconds = timed(lambda: node.run("import", "untyped", self.file, "--key", "{id}"))
        self.verify(breccia, "untyped", 0)
        return self.rows / seconds

    def verify(self, servers: Servers, table: str, increments: int) -> None:
        with servers.connect() as connection:
            found = connection.execute(f"select count(*), min(n), max(n) from {table}").fetchall()
        expect(found, [(self.rows, increments, increments)])


def increments(run: Run) -> Figures:
    stock = Stock(run, 1)
    breccia = run.empty_breccia(run.sizes.memory_mebibytes)
    postgres = run.empty_postgres()
    acknowledged: dict[Servers, int] = {breccia: 0, postgres: 0}
    for servers in acknowledged:
        stock.copy(servers)
    postgres.write("checkpoint")
    script = f"\\set id 0\n{INCREMENT} where id = :id;\n"
    flags = ["-n", "-Mprepared", f"-c{CONNECTIONS}", f"-T{run.sizes.seconds}", "-f-"]

    def rate(servers: Servers, url: str) -> float:
        breccia.settle()
        postgres.until_idle()
        report = output_of(run.programs / "pgbench", *flags, url, input=script)
        require("failed transactions: 0 " in report, report)
        acknowledged[servers] += int(re.findall(r"actually processed: (\d+)", report)[0])
        return float(re.findall(r"tps = ([\d.]+)", report)[0])

    loads = [
        partial(rate, breccia, breccia.spread_url()),
        partial(rate, postgres, postgres.url()),
    ]
    for warm_up in loads:
        warm_up()
    measured, baseline = run.alternate(*loads)
    for servers, count in acknowledged.items():
        with servers.connect() as connection:
            expect(connection.execute("select sum(n) from stock").fetchall(), [(count,)])
    return {
        "Breccia, writes/s": median(measured),
        "PostgreSQL, writes/s": median(baseline),
        "Breccia ÷ PostgreSQL": ratio(measured, baseline),
    }


def copy(run: Run) -> Figures:
    stock = Stock(run, run.sizes.copy_rows)
    breccia = run.empty_breccia(run.sizes.memory_mebibytes)

    def emptied() -> Breccia:
        with breccia.connect() as connection:
            connection.execute("drop table if exists stock, untyped")
        breccia.settle()
        return breccia

    copied, imported = run.alternate(
        lambda: stock.copy(emptied()), lambda: stock.import_untyped(emptied())
    )
    return {
        "copy, rows/s": median(copied),
        "import, rows/s": median(imported),
        "copy ÷ import": ratio(copied, imported),
    }


def non_atomic(run: Run) -> Figures:
    stock = Stock(run, run.sizes.large_rows)
    breccia = run.empty_breccia(run.sizes.memory_mebibytes)
    stock.copy(breccia)
    stock.import_untyped(breccia)
    stock.file.unlink()

    def update() -> float:
        breccia.settle()
        with breccia.connect() as connection:
            connection.execute("set breccia.non_atomic = on")
            count, seconds = timed(lambda: connection.execute(INCREMENT).rowcount)
        require(count == stock.rows, f"the update changed {count} rows")
        return stock.rows / seconds

    def reload() -> float:
        breccia.settle()
        _, seconds = timed(lambda: export_and_import(breccia, stock.file.with_suffix(".ndjson")))
        return stock.rows / seconds

    updated, reloaded = run.alternate(update, reload)
    stock.verify(breccia, "stock", run.sizes.rounds)
    stock.verify(breccia, "untyped", 0)
    return {
        "update, rows/s": median(updated),
        "export and import, rows/s": median(reloaded),
        "update ÷ export and import": ratio(updated, reloaded),
    }


def export_and_import(breccia: Breccia, path: Path) -> None:
    node = breccia.nodes[breccia.follower()]
    command = [str(node.binary), "export", "untyped", f"--server={NODE_HOST}:{node.http}"]
    with open(path, "wb") as file:
        code = subprocess.call(command, stdout=file, env=ENVIRONMENT, timeout=COMMAND_SECONDS_MAX)
    require(code == 0, f"export exited with {code}")
    node.run("import", "untyped", path)


def memory(run: Run) -> Figures:
    rows = run.sizes.large_rows
    require(rows > TRANSACTION_ROWS_MAX, f"--large-rows must exceed {TRANSACTION_ROWS_MAX}")
    stock = Stock(run, rows)
    budget = run.sizes.low_memory_mebibytes
    breccia = run.empty_breccia(budget)
    bound = min(it.metric("breccia_memory_resident_max_bytes") for it in breccia.nodes) / 2**20
    figures: Figures = {"budget, MiB": budget, "bound on resident memory, MiB": bound}

    def record(step: str) -> None:
        peak = figures[f"peak after {step}, MiB"] = breccia.peak_mebibytes()
        require(peak <= bound, f"a node exceeded the bound: {figures}")

    def write(step: str, statement: str, tag: str) -> None:
        found = connection.execute(statement).statusmessage
        require(found == tag, f"{statement}: {found} instead of {tag}")
        record(step)

    stock.copy(breccia)
    record("copy")
    with breccia.connect() as connection:
        try:
            connection.execute(f"{INCREMENT} returning *")
        except psycopg.errors.ProgramLimitExceeded:
            record("a rejected update")
        else:
            raise Failure("an update beyond the limit on returned rows was accepted")
        atomic = f"update stock set price = price + 1 where id < {ATOMIC_ROWS} returning *"
        write("an atomic update", atomic, f"UPDATE {ATOMIC_ROWS}")
        everything = "update stock set price = price + 1"
        _, seconds = timed(partial(write, "an update of all rows", everything, f"UPDATE {rows}"))
        figures["update of all rows, rows/s"] = rows / seconds
        write("create table as", "create table saved as select * from stock", f"SELECT {rows}")
        write("a rename", "alter table stock rename price to cost", "ALTER TABLE")
        connection.execute("set breccia.non_atomic = on")
        write("a non-atomic update", INCREMENT, f"UPDATE {rows}")
        write("a non-atomic delete", "delete from stock where n = 1", f"DELETE {rows}")
    return figures


WRITES = {
    "increments": increments,
    "copy": copy,
    "non-atomic": non_atomic,
    "memory": memory,
}
