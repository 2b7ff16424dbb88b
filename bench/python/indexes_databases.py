"""Breccia, PostgreSQL and SQLite, each with its load generator, for indexes.py."""

import contextlib
import http.client
import json
import random
import re
import sqlite3
import subprocess
import time
from pathlib import Path
from typing import Any

from failures import Failure, require, retry
from indexes_data import LATER, QUERIES, TITLE, Database, Request, Row, Setup, upsert
from node import open_duckdb
from paired import Round
from postgres_server import ENVIRONMENT, output_of, serving
from scale_cluster import Node
from scale_proxy import NODE_HOST

START_SECONDS_MAX = 300
SETTLE_SECONDS_MAX = 120
SETTLE_POLL_SECONDS = 0.25
# A node that uses less than this share of a core is not compacting.
IDLE_SHARE = 0.1


class Breccia(Database):
    get = Request.GET

    def __init__(self, binary: Path, setup: Setup) -> None:
        super().__init__(setup)
        flags = [f"--memory={setup.memory_mebibytes}MiB", "--shards=8"]
        self.node = Node(binary, setup.folder, setup.port, flags)
        self.connection = http.client.HTTPConnection(NODE_HOST, setup.port, timeout=120)

    def start(self) -> None:
        self.node.start()
        retry(self.node.check_ready, START_SECONDS_MAX, pause=0.02)

    def stop(self) -> None:
        self.connection.close()
        stop([self.node])

    def load(self) -> None:
        file = self.setup.folder / "offers.parquet"
        rows = f"select {self.offers.columns_sql('//')} from range({self.offers.rows}) rows(i)"
        open_duckdb().sql(rows).write_parquet(str(file))
        self.node.run("import", "offers", file, "--key", "{id}")
        file.unlink()

    def create_index(self) -> None:
        # On the data of an older binary, the node first has to raise its feature level.
        body = {"columns": ["due"]}
        retry(lambda: self.node.request("POST", "/v1/tables/offers/indexes", body), 30)
        self.node.run("index", "create", "offers", "due")

    def drop_index(self) -> None:
        if self.node.get("/v1/tables/offers/indexes")["indexes"]:
            self.node.run("index", "drop", "offers", "due")

    def post(self, path: str, body: str, content: str) -> Any:
        self.connection.request("POST", path, body.encode(), {"content-type": content})
        response = self.connection.getresponse()
        answer = response.read()
        require(response.status == 200, f"{body[:100]}: {answer[:300]!r}")
        return json.loads(answer)

    def query(self, sql: str, argument: str | int | None = None) -> list[Row]:
        body = json.dumps({"sql": sql, "parameters": [] if argument is None else [argument]})
        return [
            tuple(row.values()) for row in self.post("/v1/sql", body, "application/json")["rows"]
        ]

    def put(self, rows: list[Row]) -> None:
        lines = "\n".join(json.dumps({"key": row[0], "value": document(row)}) for row in rows)
        summary = self.post("/v1/tables/offers/import", lines, "application/x-ndjson")
        require(summary["rows_written"] == len(rows), f"rows were rejected: {summary}")

    def rate(self, request: Request, seconds: int, connections: int) -> float:
        return self.round(request, seconds, connections).rate

    def round(self, request: Request, seconds: int, connections: int) -> Round:
        before = self.node.processor_seconds()
        path = "/v1/tables/offers/rows/%10d"
        if request in QUERIES:
            argument = '"%10d"' if request is Request.BY_KEY else "%10d"
            sent = ["POST", "/v1/sql", f'{{"sql":"{QUERIES[request]}","parameters":[{argument}]}}']
        elif request is Request.GET:
            sent = ["GET", path, ""]
        else:
            sent = ["PUT", path, f'{{"due":%10d,"price":1,"title":"{TITLE}"}}']
        drawn = self.offers.arguments(request)
        script = Path(__file__).with_name("indexes.lua")
        flags = ["-t1", f"-c{connections}", f"-d{seconds}", "--timeout=60", f"-s{script}"]
        arguments = [random.getrandbits(31), *sent, drawn[0], drawn[-1], LATER, 2 * LATER]
        report = output_of("wrk", *flags, f"http://{NODE_HOST}:{self.node.http}", "--", *arguments)
        requests, microseconds, failed = map(int, report.splitlines()[-1].split())
        require(requests and not failed, f"{request.value}: {failed} of {requests} requests failed")
        used = self.node.processor_seconds() - before
        return Round(requests / microseconds * 1e6, used / requests * 1e6)

    def settle(self) -> None:
        # The node would close a connection that stays idle.
        self.connection.close()
        settle([self.node])

    def peak_mebibytes(self) -> float:
        status = Path(f"/proc/{self.node.running().pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) / 1024


def stop(nodes: list[Node]) -> None:
    processes = [node.process for node in nodes if node.process]
    for process in processes:
        process.terminate()
    for process in processes:
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(START_SECONDS_MAX)
    for node in nodes:
        node.kill()


def settle(nodes: list[Node]) -> None:
    """Waits until all nodes are idle."""
    deadline = time.monotonic() + SETTLE_SECONDS_MAX
    while time.monotonic() < deadline:
        before = {node: node.processor_seconds() for node in nodes}
        time.sleep(SETTLE_POLL_SECONDS)
        used = max(node.processor_seconds() - before[node] for node in nodes)
        if used < IDLE_SHARE * SETTLE_POLL_SECONDS:
            return
    print(f"  a node is still busy after {SETTLE_SECONDS_MAX} s", flush=True)


def document(row: Row) -> str:
    fields = dict(zip(["id", "due", "price", "title"], row, strict=True))
    return json.dumps(fields, separators=(",", ":"))


class Postgres(Database):
    def __init__(self, programs: Path, setup: Setup) -> None:
        super().__init__(setup)
        self.programs = programs
        self.address = f"postgresql://bench@{NODE_HOST}:{setup.port}/postgres"
        self.processes = contextlib.ExitStack()

    def start(self) -> None:
        flags = [
            f"--shared_buffers={self.setup.memory_mebibytes}MB",
            "--client_min_messages=warning",
            "--wal_level=minimal",
            "--max_wal_senders=0",
        ]
        self.processes.enter_context(
            serving(
                self.programs, self.setup.folder, self.setup.port, ["-Ubench", "--locale=C"], flags
            )
        )
        command = [str(self.programs / "psql"), "-XAtq", "-vON_ERROR_STOP=1", self.address]
        self.client = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=ENVIRONMENT
        )
        self.processes.enter_context(self.client)
        self.processes.callback(self.client.terminate)
        self.query("select 1")

    def stop(self) -> None:
        self.processes.close()

    def load(self) -> None:
        self.query(
            f"create table offers (_key, due, price, title) as select {self.offers.columns_sql()} "
            f"from (select generate_series(0::bigint, {self.offers.rows - 1}) as i) as numbers; "
            "alter table offers add primary key (_key); vacuum analyze offers; checkpoint"
        )

    def query(self, sql: str, argument: str | int | None = None) -> list[Row]:
        assert self.client.stdin and self.client.stdout
        print(sql.replace("$1", repr(argument)) + ";\n\\echo", file=self.client.stdin, flush=True)
        rows: list[Row] = []
        for line in self.client.stdout:
            if line == "\n":
                return rows
            rows.append(tuple(line.rstrip("\n").split("|")))
        raise Failure(f"PostgreSQL rejected {sql[:100]}")

    def rate(self, request: Request, seconds: int, connections: int) -> float:
        drawn = self.offers.arguments(request)
        lines = [f"\\set drawn random({drawn[0]}, {drawn[-1]})"]
        if request in QUERIES:
            lines.append(QUERIES[request].replace("$1", ":drawn"))
        else:
            lines.append(f"\\set due random({LATER}, {2 * LATER})")
            lines.append(upsert(f"(:drawn, :due, 1, '{TITLE}')"))
        return pgbench(self.programs, self.address, "\n".join(lines) + ";\n", seconds, connections)


def pgbench(programs: Path, url: str, script: str, seconds: int, connections: int) -> float:
    """Returns the runs of a prepared script per second. Fails if any run does."""
    flags = ["-n", "-Mprepared", f"-c{connections}", f"-T{seconds}", "-f-", url]
    report = output_of(programs / "pgbench", *flags, input=script)
    require("failed transactions: 0 " in report, f"{script}: {report}")
    return float(re.findall(r"tps = ([\d.]+)", report)[0])


class Sqlite(Database):
    """Runs in this process, on one connection."""

    has_concurrent_writers = False

    def start(self) -> None:
        self.connection = sqlite3.connect(self.setup.folder / "data", isolation_level=None)
        self.query(f"pragma cache_size = -{self.setup.memory_mebibytes * 1024}")
        self.query("pragma journal_mode = wal")
        self.query("pragma synchronous = full")

    def stop(self) -> None:
        self.connection.close()

    def load(self) -> None:
        self.connection.executescript(
            "pragma journal_mode = off; "
            "create table offers (_key text primary key, due integer, price integer, title text) "
            "without rowid; with recursive numbers (i) as "
            f"(select 0 union all select i + 1 from numbers limit {self.offers.rows}) "
            f"insert into offers select {self.offers.columns_sql()} from numbers; "
            "pragma journal_mode = wal"
        )

    def query(self, sql: str, argument: str | int | None = None) -> list[Row]:
        return self.connection.execute(sql, {"1": argument}).fetchall()

    def rate(self, request: Request, seconds: int, connections: int) -> float:
        put = upsert(f"($1, {LATER} + abs(random() % {LATER}), 1, '{TITLE}')")
        sql = QUERIES.get(request, put)
        drawn = self.offers.arguments(request)
        began = time.perf_counter()
        count = 0
        while (elapsed := time.perf_counter() - began) < seconds:
            self.query(sql, random.choice(drawn))
            count += 1
        return count / elapsed
