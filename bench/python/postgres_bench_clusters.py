"""Three nodes of Breccia, and PostgreSQL with two standbys, for postgres_bench.py."""

import abc
import contextlib
import os
import shutil
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import psycopg

from failures import NotYet, require, retry
from indexes_data import Row
from indexes_databases import START_SECONDS_MAX, settle, stop
from node import open_duckdb
from postgres_server import POSTGRES_USER, REFERENCE_LOCALE, output_of, serving
from scale_cluster import Cluster
from scale_proxy import NODE_HOST

SERVERS = 3
CONCURRENT_CREATIONS = 16


@dataclass(frozen=True)
class Setup:
    folder: Path
    port: int
    # The memory of each server.
    memory_mebibytes: int


def url_of(*ports: int) -> str:
    """Returns a URL with which each connection chooses one of the ports."""
    hosts = ",".join(f"{NODE_HOST}:{port}" for port in ports)
    return f"postgresql://bench@{hosts}/postgres?load_balance_hosts=random&gssencmode=disable"


class Servers(contextlib.ExitStack, abc.ABC):
    """Three servers, which are stopped at the end of a `with` block."""

    def __init__(self, setup: Setup) -> None:
        super().__init__()
        self.setup = setup

    def open(self, load: Callable[["Servers"], None]) -> None:
        """Starts the servers, and loads them unless an earlier run has done so."""
        began = time.monotonic()
        folder = self.setup.folder
        is_loaded = (folder / "loaded").exists()
        if not is_loaded:
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir(parents=True)
        self.start()
        if not is_loaded:
            load(self)
        self.settle()
        (folder / "loaded").touch()
        print(f"  {folder.name} is ready after {time.monotonic() - began:.0f} s", flush=True)

    @abc.abstractmethod
    def start(self) -> None: ...

    @abc.abstractmethod
    def load(self, table: str, columns_sql: str, rows: int) -> None:
        """Creates a table from the columns of row number `i`. The column `id` is the key."""

    @abc.abstractmethod
    def create_empty(self, tables: list[str], text_columns: list[str]) -> None: ...

    @abc.abstractmethod
    def settle(self) -> None:
        """Waits until all servers have all rows, and are idle."""

    @abc.abstractmethod
    def until_idle(self) -> None:
        """Waits until the servers have finished the work that the last writes have left."""

    @abc.abstractmethod
    def processor_seconds(self) -> float:
        """Returns the processor time that all servers have used."""

    @abc.abstractmethod
    def url(self) -> str:
        """Returns the URL of one server."""

    def spread_url(self) -> str:
        """Returns a URL that spreads connections over the servers that accept writes."""
        return self.url()

    def connect(self) -> psycopg.Connection[Row]:
        return psycopg.connect(self.url(), autocommit=True)


class Breccia(Servers):
    PORTS = 4 * SERVERS

    def __init__(self, binary: Path, setup: Setup) -> None:
        super().__init__(setup)
        self.ports = range(setup.port, setup.port + SERVERS)
        self.cluster = Cluster(binary, setup.folder, self.ports.stop)
        self.nodes = self.cluster.nodes

    def start(self) -> None:
        self.enter_context(self.cluster)
        for port in self.ports:
            flags = [f"--memory={self.setup.memory_mebibytes}MiB", "--shards=8"]
            self.cluster.add(*flags, f"--postgres={NODE_HOST}:{port}")
        self.callback(stop, self.nodes)
        self.cluster.form()

    def load(self, table: str, columns_sql: str, rows: int) -> None:
        file = self.setup.folder / "rows.parquet"
        query = f"select {columns_sql} from range({rows}) numbers(i)"
        open_duckdb().sql(query).write_parquet(str(file))
        self.nodes[0].run("import", table, file, "--key", "{id}")
        file.unlink()

    def create_empty(self, tables: list[str], text_columns: list[str]) -> None:
        columns = [{"name": name, "type": "text", "nullable": True} for name in text_columns]

        def create(name: str) -> None:
            self.nodes[0].request("POST", "/v1/tables", {"name": name, "columns": columns})

        with ThreadPoolExecutor(CONCURRENT_CREATIONS) as pool:
            list(pool.map(create, tables))

    def settle(self) -> None:
        self.cluster.until_balanced()
        self.until_idle()

    def until_idle(self) -> None:
        settle(self.nodes)

    def processor_seconds(self) -> float:
        return sum(node.processor_seconds() for node in self.nodes)

    def peak_mebibytes(self) -> float:
        """Returns the most resident memory that any node has had since its start."""
        statuses = (Path(f"/proc/{it.running().pid}/status").read_text() for it in self.nodes)
        return max(int(it.partition("VmHWM:")[2].split()[0]) for it in statuses) / 1024

    def follower(self) -> int:
        """Returns the index of a node that has to ask another whether its tables are current."""
        meta = self.nodes[0].get("/v1/shards")["shards"][-1]
        return next(at for at, node in enumerate(self.nodes) if node.id() != meta["leader"])

    def url(self) -> str:
        return url_of(self.ports[self.follower()])

    def spread_url(self) -> str:
        return url_of(*self.ports)


class Postgres(Servers):
    def __init__(self, programs: Path, setup: Setup, measures_writes: bool = False) -> None:
        super().__init__(setup)
        self.programs = programs
        self.measures_writes = measures_writes

    def start(self) -> None:
        self.serve(0)

    def serve(self, number: int) -> None:
        """Starts the primary, which has the number 0, or a standby."""
        folder = self.setup.folder / f"server-{number}"
        folder.mkdir(exist_ok=True)
        if number > 0 and not (folder / "data").exists():
            if POSTGRES_USER:
                shutil.chown(folder, POSTGRES_USER)
            copy = ["-Ddata", "--write-recovery-conf", "--checkpoint=fast", "--no-sync"]
            copy.append(f"--dbname={self.url()}")
            output_of(self.programs / "pg_basebackup", *copy, user=POSTGRES_USER, cwd=folder)
        cores = len(os.sched_getaffinity(0))
        flags = [
            f"--shared_buffers={self.setup.memory_mebibytes}MB",
            "--synchronous_standby_names=any 1 (*)",
            f"--fsync={self.measures_writes}",
            f"--wal_keep_size={'1GB' if self.measures_writes else '64MB'}",
            f"--max_worker_processes={cores + 8}",
            f"--max_parallel_workers={cores}",
            f"--max_parallel_workers_per_gather={cores}",
            "--work_mem=64MB",
            "--maintenance_work_mem=512MB",
            "--max_wal_size=8GB",
        ]
        initdb_flags = ["-Ubench", *REFERENCE_LOCALE]
        self.enter_context(
            serving(self.programs, folder, self.setup.port + number, initdb_flags, flags)
        )

    def load(self, table: str, columns_sql: str, rows: int) -> None:
        numbers = f"(select generate_series(0::bigint, {rows - 1}) as i) as numbers"
        self.write(
            f"create table {table} as select {columns_sql} from {numbers}",
            f"alter table {table} rename id to _key",
            f"alter table {table} add primary key (_key)",
        )

    def create_empty(self, tables: list[str], text_columns: list[str]) -> None:
        columns = ", ".join(f"{name} text" for name in text_columns)
        self.write(*(f"create table {name} (_key text primary key, {columns})" for name in tables))

    def write(self, *statements: str) -> None:
        with self.connect() as connection:
            # The standbys are copied afterward, which is faster than replaying the log.
            for statement in ["set synchronous_commit = off", *statements, "vacuum analyze"]:
                connection.execute(statement)

    def settle(self) -> None:
        for number in range(1, SERVERS):
            self.serve(number)
        self.until_idle()
        with self.connect() as connection:
            # A scan of a large table does not fill the shared buffers.
            connection.execute("create extension if not exists pg_prewarm")
            connection.execute(
                "select pg_prewarm(oid) from pg_class where relnamespace = 'public'::regnamespace"
            )

    def until_idle(self) -> None:
        current = (
            "select pid from pg_stat_replication "
            "where sync_state = 'quorum' and replay_lsn = pg_current_wal_flush_lsn()"
        )
        with self.connect() as connection:

            def check_standbys() -> None:
                count = connection.execute(current).rowcount
                require(count == SERVERS - 1, f"only {count} standbys are up to date", NotYet)

            retry(check_standbys, START_SECONDS_MAX)

    def processor_seconds(self) -> float:
        files = self.setup.folder.glob("server-*/data/postmaster.pid")
        return sum(family_seconds(int(it.read_text().split()[0])) for it in files)

    def url(self) -> str:
        return url_of(self.setup.port)


def family_seconds(parent: int) -> float:
    """Returns the processor time of a process and its children, including those that have ended."""
    children = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
    # The times in `stat` are rounded down to ticks, which matters with many processes.
    nanoseconds = 0
    for process in (parent, *children):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            nanoseconds += int(Path(f"/proc/{process}/schedstat").read_text().split()[0])
    ended = Path(f"/proc/{parent}/stat").read_text().rpartition(")")[2].split()[13:15]
    return nanoseconds / 1e9 + sum(map(int, ended)) / os.sysconf("SC_CLK_TCK")
