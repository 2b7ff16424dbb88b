"""Measures what snapshots cost other requests, the disk and a large cluster.

beside  Gets and puts through gRPC and the Redis protocol, and calls of a service through REST, on
        three nodes of each binary: alone, and beside 1,000 statements a second that each read three
        random rows. Both binaries must be builds of `ledger`, and POSTGRES_BIN must have pgbench.
held    Two nodes of 128 shards get the same puts, and Redis overwrites, deletions and expiring keys.
        One holds a snapshot throughout, which must keep its rows. The disk space is that of the
        database, without the log, at each node's peak.
nodes   Snapshots of all shards, of which each node leads two, between puts.
        Packets are those of the whole machine, without acknowledgments. The figures of the same
        transactions at `read committed` are subtracted.

Ratios are from paired rounds; see paired.py.
"""

import argparse
import contextlib
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import psycopg

from failures import Failure, require
from paired import Figures, Round, alternate, compare, summarize
from postgres_bench_clusters import url_of
from postgres_server import ENVIRONMENT, output_of, programs_of_18
from scale import show
from scale_cluster import Cluster
from scale_measurements import SMALL_NODE
from scale_proxy import NODE_HOST
from transactions_bench import Load, Sizes

ACCOUNTS = 10_000
STATEMENTS_PER_SECOND = 1_000
STATEMENT = rf"""\set a random(1, {ACCOUNTS})
\set b random(1, {ACCOUNTS})
\set c random(1, {ACCOUNTS})
select balance from accounts where id in (:a, :b, :c);
"""
HELD_KEYS = 500_000
REDIS_VALUE = "__rand_int__" * 8
REDIS_WRITES = {
    "overwrites": ["set", "key:__rand_int__", REDIS_VALUE],
    "deletions": ["del", "key:__rand_int__"],
    "expiring keys": ["set", "expiring:__rand_int__", REDIS_VALUE, "ex", "60"],
}
TOTAL = "select sum(balance) from accounts"


class Bank(Cluster):
    """Nodes with PostgreSQL ports, and the table `accounts`."""

    def __init__(self, binary: Path, folder: Path, port: int, nodes: int) -> None:
        super().__init__(binary.resolve(), Path(tempfile.mkdtemp(dir=folder)), port + nodes)
        self.ports = range(port, port + nodes)

    def open(self, shards: int, *flags: str) -> None:
        for port in self.ports:
            self.add(*flags, f"--shards={shards}", f"--postgres={NODE_HOST}:{port}")
        self.form()
        with self.connect() as connection:
            connection.execute("create table accounts (id int primary key, balance int)")
            with connection.cursor().copy("copy accounts from stdin") as copy:
                copy.write("".join(f"{id}\t1\n" for id in range(1, ACCOUNTS + 1)))

    def connect(self) -> psycopg.Connection[tuple[int, ...]]:
        return psycopg.connect(url_of(self.ports[-1]), autocommit=True)

    def measure(self, run: Callable[[], tuple[int, float]]) -> Round:
        """Runs a load, which returns its number of requests and its seconds."""
        before = sum(node.processor_seconds() for node in self.nodes)
        requests, seconds = run()
        used = sum(node.processor_seconds() for node in self.nodes) - before
        return Round(requests / seconds, used / requests * 1e6)

    def call_service(self) -> tuple[int, float]:
        request = ["POST", "/ledger.v1.Ledger/Add", '{"account":"%10d","cents":1}']
        flags = ["-t1", "-c64", "-d1", f"-s{Path(__file__).with_name('indexes.lua')}"]
        url = f"http://{NODE_HOST}:{self.nodes[0].http}"
        drawn = [1, ACCOUNTS] * 2
        report = output_of("wrk", *flags, url, "--", random.getrandbits(31), *request, *drawn)
        requests, microseconds, failed = map(int, report.splitlines()[-1].split())
        require(requests and not failed, f"{failed} of {requests} calls failed")
        return requests, microseconds / 1e6

    def write_to_redis(self, command: list[str], count: int = 20_000) -> tuple[int, float]:
        flags = ["-h", NODE_HOST, "-p", self.nodes[0].resp, "-r", HELD_KEYS]
        began = time.monotonic()
        output_of("redis-benchmark", *flags, "-n", count, "-P", 16, "-q", *command)
        return count, time.monotonic() - began

    def beside_statements(self, load: Callable[[], Round]) -> Round:
        script = self.folder / "statement.sql"
        script.write_text(STATEMENT)
        flags = ["-n", "-Mprepared", "-c12", "-T2", f"-R{STATEMENTS_PER_SECOND}", f"-f{script}"]
        command = [str(programs_of_18() / "pgbench"), *flags, url_of(*self.ports)]
        with subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.DEVNULL) as statements:
            time.sleep(0.3)
            measured = load()
        require(statements.returncode == 0, "a statement failed")
        return measured

    def database_mebibytes(self) -> float:
        blocks = 0
        for file in (self.nodes[0].folder / "data/db").iterdir():
            # A compaction may remove a file after it was listed.
            with contextlib.suppress(FileNotFoundError):
                blocks += file.stat().st_blocks
        return blocks / 2048


@contextlib.contextmanager
def pair(
    binaries: list[Path], arguments: argparse.Namespace, nodes: int, shards: int
) -> Iterator[list[Bank]]:
    with contextlib.ExitStack() as stack:
        banks = []
        for number, binary in enumerate(binaries):
            bank = Bank(binary, arguments.folder, arguments.port + 4 * nodes * number, nodes)
            stack.enter_context(bank).open(shards, "--memory=512MiB")
            banks.append(bank)
        yield banks


def beside(arguments: argparse.Namespace) -> Iterator[Figures]:
    require(arguments.old, "this measurement needs an old binary")
    with pair([arguments.binary, arguments.old], arguments, nodes=3, shards=9) as banks:
        requests: dict[str, list[Callable[[], Round]]] = {}
        for protocol in ("grpc", "resp"):
            for name, workload in {"gets": "c", "puts": "w"}.items():
                loads = [Load(arguments.generator, it, Sizes(), workload, protocol) for it in banks]
                requests[f"{protocol} {name}"] = [load.round for load in loads]
            for load in loads:
                load.fill()
        requests["service calls"] = [partial(it.measure, it.call_service) for it in banks]
        for name, alone in requests.items():
            yield compare(name, *alternate(arguments.rounds, *alone))
            busy = [
                partial(it.beside_statements, run) for it, run in zip(banks, alone, strict=True)
            ]
            yield compare(f"{name} beside statements", *alternate(arguments.rounds, *busy))


def held(arguments: argparse.Namespace) -> Iterator[Figures]:
    with pair([arguments.binary] * 2, arguments, nodes=1, shards=128) as banks:
        puts = [Load(arguments.generator, it, Sizes(records=HELD_KEYS), "w") for it in banks]
        writes: dict[str, list[Callable[[], Round]]] = {"puts": [load.round for load in puts]}
        for name, command in REDIS_WRITES.items():
            writes[name] = [
                partial(it.measure, partial(it.write_to_redis, command)) for it in banks
            ]
        for bank, load in zip(banks, puts, strict=True):
            bank.write_to_redis(REDIS_WRITES["overwrites"], 2 * HELD_KEYS)
            load.fill()
        rounds: dict[str, list[list[Round]]] = {name: [[], []] for name in writes}
        sizes: list[list[float]] = []
        with banks[0].connect() as holder, banks[0].connect() as writer:
            holder.execute("begin isolation level repeatable read read only")
            require(holder.execute(TOTAL).fetchone() == (ACCOUNTS,), "the sum is wrong")
            writer.execute("update accounts set balance = 2")
            end = time.monotonic() + 60 * arguments.minutes
            while time.monotonic() < end:
                for name, loads in writes.items():
                    for at in (1, 0) if len(sizes) % 2 else (0, 1):
                        rounds[name][at].append(loads[at]())
                sizes.append([it.database_mebibytes() for it in banks])
                time.sleep(arguments.pause)
            require(holder.execute(TOTAL).fetchone() == (ACCOUNTS,), "the snapshot has changed")
        for name, (holding, free) in rounds.items():
            yield summarize(name, holding) | compare(f"{name} ÷ without a snapshot", holding, free)
        peak, free_peak = map(max, zip(*sizes, strict=True))
        yield {"rounds": len(sizes), "disk, MiB": peak, "÷ without a snapshot": peak / free_peak}


def packets() -> int:
    names, values = Path("/proc/net/netstat").read_text().splitlines()[:2]
    return int(values.split()[names.split().index("TCPOrigDataSent")])


def nodes(arguments: argparse.Namespace) -> Iterator[Figures]:
    count: int = arguments.nodes
    steps = 300
    with Bank(arguments.binary, arguments.folder, arguments.port, count) as bank:
        bank.open(2 * count, *SMALL_NODE)

        def cost(isolation: str) -> list[float]:
            """Returns the packets and each node's microseconds for one step."""
            before = [packets(), *(1e6 * node.processor_seconds() for node in bank.nodes)]
            began = time.monotonic()
            for step in range(steps):
                bank.nodes[step % count].request("PUT", f"/v1/tables/redis/rows/{step}", "put")
                connection.execute(
                    f"begin isolation level {isolation};"
                    f" select balance from accounts where id = {step}; commit"
                )
                # Both levels then include the same idle time.
                time.sleep(max(0, began + (step + 1) * count / 1000 - time.monotonic()))
            after = [packets(), *(1e6 * node.processor_seconds() for node in bank.nodes)]
            return [(last - first) / steps for first, last in zip(before, after, strict=True)]

        with bank.connect() as connection:
            cost("read committed")
            costs = zip(cost("repeatable read"), cost("read committed"), strict=True)
        sent, *others, gateway = (with_snapshot - without for with_snapshot, without in costs)
    yield {
        f"packets per snapshot and node, of {count}": sent / count,
        "processor time of the client's node, µs": gateway,
        "of the other nodes, mean": statistics.mean(others),
        "of the busiest": max(others),
    }


MEASUREMENTS = {"beside": beside, "held": held, "nodes": nodes}


def main() -> None:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("old", type=Path, nargs="?", help="the baseline of `beside`")
    parser.add_argument("--only", nargs="+", choices=MEASUREMENTS, default=MEASUREMENTS)
    parser.add_argument("--rounds", type=int, default=12, help="default: %(default)s")
    parser.add_argument("--minutes", type=float, default=30, help="default: %(default)s")
    parser.add_argument("--pause", type=float, default=0, help="seconds between rounds of `held`")
    parser.add_argument("--nodes", type=int, default=50, help="default: %(default)s")
    parser.add_argument("--port", type=int, default=28_000, help="the first of four per node")
    arguments = parser.parse_args()
    arguments.generator = arguments.binary.with_name("breccia-load")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("snapshots: terminated"))
    with tempfile.TemporaryDirectory(prefix="breccia-bench-") as folder:
        arguments.folder = Path(folder)
        for name in arguments.only:
            print(name, flush=True)
            for figures in MEASUREMENTS[name](arguments):
                for figure, value in figures.items():
                    print(f"  {figure}: {show(value)}", flush=True)


if __name__ == "__main__":
    try:
        main()
    except (Failure, OSError, psycopg.Error, subprocess.TimeoutExpired) as failure:
        sys.exit(f"snapshots: {failure}")
