"""Three secured nodes that serve the PostgreSQL protocol, and the tables that their clients read.

The environment variable BRECCIA names the binary.
"""

import contextlib
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from psycopg import pq

NODES = range(3)
USER = "anna"
PASSWORD = "a-long-password"
COLUMNS = {
    "orders": {
        "customer": "text",
        "amount": "integer",
        "price": "decimal(12,2)",
        "weight": "float",
        "paid": "boolean",
        "due": "date",
        "placed": "timestamp",
        "details": "json",
    },
    "Customers": {"Full name": "text"},
}
ROWS: dict[str, dict[str, list[Any]]] = {
    "orders": {
        "a": ["zoë", 3, 19.9, 0.1, True, "2026-02-28", "2026-01-02T03:04:05.678901Z", {"n": [1]}],
        "b": ["bob", 7, 10000, 1e300, False, "1969-12-31", "1999-12-31T23:59:59Z", {"n": None}],
        "c": ["zoë", 2**63 - 1, -0.01, -2.5, True, "2024-02-29", "2026-07-01T00:00:00Z", {}],
        "d": [None] * 8,
    },
    "Customers": {"zoë": ['Zoë "Z" O\'Neil'], "bob": ["tab\there, \\ and 🪨"], "eve": [""]},
}


class Cluster:
    """The processes of the nodes. USER may read the tables of COLUMNS, and no others."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.ca = directory / "ca.pem"
        self.processes: list[subprocess.Popen[str]] = []
        self.addresses: list[dict[str, str]] = []

    def run(self, *arguments: str, given: str | None = None) -> str:
        """Runs a command with full access, through the first node."""
        server = str(self.directory / "0/admin.sock")
        command = [os.environ["BRECCIA"], *arguments, "--server", server]
        ended = subprocess.run(command, input=given, capture_output=True, text=True, check=False)
        assert ended.returncode == 0, ended
        return ended.stdout.strip()

    def url(self, *nodes: int, **options: str) -> str:
        hosts = ",".join(self.addresses[node]["postgres"] for node in nodes)
        tls = {"sslmode": "verify-full", "sslrootcert": str(self.ca)}
        options = {"user": USER, "password": PASSWORD} | tls | options
        return f"postgresql://{hosts}/breccia?{urlencode(options)}"

    def start_node(self, *options: str) -> None:
        data = self.directory / str(len(self.processes))
        command = [os.environ["BRECCIA"], "serve", f"--data={data}", "--log=error", *options]
        command += ["--memory=256MiB", "--slow-threshold=1ms"]
        command += [f"--{port}=127.0.0.1:0" for port in ("http", "resp", "peer", "postgres")]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self.processes.append(process)
        assert process.stdout
        addresses = {}
        while (line := process.stdout.readline()) != "ready\n":
            assert line, "a node did not start"
            name, address = line.split()
            addresses[name] = address
        self.addresses.append(addresses)

    def secure(self) -> None:
        self.run("user", "create", "admin")
        self.run("grant", "admin", "admin")
        self.run("token", "admin")
        self.run("user", "create", USER)
        self.run("user", "password", USER, given=PASSWORD)
        self.run("secure", "required")
        self.ca.write_text(self.run("cert", "ca"))

    def load(self) -> None:
        for table, columns in COLUMNS.items():
            self.run("table", "create", table, *(f"--column={c}:{t}" for c, t in columns.items()))
            self.run("grant", USER, "read", table)
            for key, row in ROWS[table].items():
                fields = {c: v for c, v in zip(columns, row, strict=True) if v is not None}
                self.run("put", table, key, json.dumps(fields))
        self.run("index", "create", "orders", "customer,amount")

    def accepts_clients(self, *nodes: int) -> bool:
        return all(pq.PGconn.ping(self.url(node).encode()) == pq.Ping.OK for node in nodes)

    def is_replicated(self) -> bool:
        shards = json.loads(self.run("shards", "--json"))
        return all(sum(it["votes"] for it in shard["replicas"]) == len(NODES) for shard in shards)


@contextlib.contextmanager
def secured_cluster() -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory))
        try:
            cluster.start_node("--shards=3")
            cluster.secure()
            for _ in NODES[1:]:
                cluster.start_node("--join", cluster.run("join-token"))
            cluster.load()
            wait_until("every shard has three voters", cluster.is_replicated)
            wait_until("every node has caught up", lambda: cluster.accepts_clients(*NODES))
            yield cluster
        finally:
            for process in cluster.processes:
                process.kill()
                process.wait()


def wait_until(what: str, is_so: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not is_so():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)
