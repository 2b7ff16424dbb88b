"""Measures transactions on three nodes.

A transfer reads two balances, and writes both in a transaction that is guarded by the values read.
It starts over if a guard fails, and counts once. A merge transfer merges into two rows, and reads
nothing. There are nine shards, so eight of nine transfers span two. Each of 64 callers has one
request in flight, and sends it to the leader of its first key.

transfers   both kinds between 100,000 accounts, against puts, in paired rounds (see paired.py)
contention  both kinds between ten accounts, for 15 s
kill        how long keys cannot be read after their coordinator is killed. That node also led a
            third of the shards, so the waits include their elections.

The exit code is 1 if a request fails, a result is wrong or a client starves; a slow run does not
count as a failure.
"""

import argparse
import contextlib
import dataclasses
import itertools
import json
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from failures import Failure, require, retry
from indexes_databases import settle
from paired import Figures, Round, alternate, compare, summarize
from postgres_server import output_of
from scale import show
from scale_cluster import Cluster, Node, holds, keys_in
from scale_proxy import NODE_HOST

NODES = 3
PORTS_PER_CLUSTER = 3 * NODES
# Every node leads the same number of shards, so that two clusters are comparable.
SHARDS = 9
HOT_ACCOUNTS = 10
HOT_CLIENTS = 64
WRITERS = 27
COMMITS_BEFORE_KILL = 20
WAIT_SECONDS_MAX = 60
# A get that takes this long, although its leader is alive, has waited for a lock.
LOCKED_SECONDS = 0.25


@dataclasses.dataclass(frozen=True)
class Sizes:
    records: int = 100_000
    clients: int = 64
    rounds: int = 16
    contention_seconds: int = 15
    kills: int = 3


SMALL = Sizes(records=1_000, rounds=1, kills=1)


class Run(contextlib.ExitStack):
    """The clusters of one measurement, which are removed at the end of a `with` block."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        super().__init__()
        self.binary: Path = arguments.binary
        self.generator: Path = arguments.generator
        self.sizes: Sizes = arguments.sizes
        self.port: int = arguments.port

    def start(self, binary: Path) -> Cluster:
        folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="breccia-bench-")))
        cluster = self.enter_context(Cluster(binary.resolve(), folder, self.port))
        self.port += PORTS_PER_CLUSTER
        for _ in range(NODES):
            cluster.add("--memory=512MiB")
        cluster.nodes[0].flags.append(f"--shards={SHARDS}")
        cluster.form()
        return cluster


@dataclasses.dataclass(frozen=True)
class Load:
    """A workload of the load generator on one cluster."""

    generator: Path
    cluster: Cluster
    sizes: Sizes
    workload: str
    protocol: str = "grpc"

    def generate(self, *flags: str) -> Any:
        node = self.cluster.nodes[0]
        port = node.http if self.protocol == "grpc" else node.resp
        report = output_of(
            self.generator.resolve(),
            f"--target={self.protocol}+cluster://{NODE_HOST}:{port}",
            f"--workload={self.workload}",
            f"--records={self.sizes.records}",
            f"--connections={self.sizes.clients}",
            "--distribution=uniform",
            "--warmup=0",
            "--json",
            *flags,
        )
        return json.loads(report)["targets"][0]

    def fill(self) -> None:
        self.generate("--load-only")
        settle(self.cluster.nodes)

    def measure(self, seconds: int, *flags: str) -> Any:
        (measured,) = self.generate("--no-load", f"--seconds={seconds}", *flags)["rounds"]
        require(not measured["failed"], f"{self.workload}: {measured['first_failure']}")
        require(not measured["missing"], f"{self.workload}: a record is missing")
        return measured

    def round(self) -> Round:
        before = self.processor_seconds()
        # Reading all balances would count as processor time of the transfers.
        measured = self.measure(1, "--no-verify")
        used = self.processor_seconds() - before
        count = measured["operations"]["all"]["count"]
        return Round(measured["ops_per_second"], used / count * 1e6)

    def processor_seconds(self) -> float:
        return sum(node.processor_seconds() for node in self.cluster.nodes)


def transfers(run: Run) -> Figures:
    cluster = run.start(run.binary)
    workloads = ("w", "transfer", "merge-transfer")
    loads = [Load(run.generator, cluster, run.sizes, workload) for workload in workloads]
    for load in loads:
        load.fill()
    puts, guarded, merged = alternate(run.sizes.rounds, *(load.round for load in loads))
    # These runs verify the sums that all rounds have left.
    for load in loads[1:]:
        load.measure(1)
    figures = summarize("puts", puts)
    for name, rounds in {"transfers": guarded, "merge transfers": merged}.items():
        figures |= summarize(name, rounds) | compare(f"{name} ÷ puts", rounds, puts)
    return figures


def contention(run: Run) -> Figures:
    cluster = run.start(run.binary)
    sizes = dataclasses.replace(run.sizes, records=HOT_ACCOUNTS, clients=HOT_CLIENTS)
    figures = {}
    for name, workload in {"transfers": "transfer", "merge transfers": "merge-transfer"}.items():
        load = Load(run.generator, cluster, sizes, workload)
        load.fill()
        measured = load.measure(sizes.contention_seconds)
        slowest = measured["slowest_connection_operations"]
        latencies = measured["operations"]["all"]
        require(slowest, f"a client has completed none of the {latencies['count']} {name}")
        figures[f"{name}/s"] = measured["ops_per_second"]
        figures[f"{name} of the average client"] = latencies["count"] / HOT_CLIENTS
        figures[f"{name} of the slowest client"] = slowest
        figures[f"{name}, median ms"] = latencies["p50_us"] / 1e3
        figures[f"{name}, longest ms"] = latencies["max_us"] / 1e3
    return figures


class Writer:
    """Writes an increasing number to the same keys, in one transaction after another."""

    def __init__(self, keys: list[str]) -> None:
        self.keys = keys
        self.acknowledged = 0
        self.is_warm = threading.Event()

    def commit(self, node: Node) -> None:
        put = {"table": "pairs", "op": "put", "value": str(self.acknowledged + 1)}
        commands = [put | {"key": key} for key in self.keys]
        node.request("POST", "/v1/transactions", {"commands": commands})
        self.acknowledged += 1

    def commit_until_failure(self, node: Node) -> None:
        while True:
            self.commit(node)
            if self.acknowledged == COMMITS_BEFORE_KILL:
                self.is_warm.set()

    def verify(self, node: Node) -> None:
        found = {read(node, key) for key in self.keys}
        is_whole = found in ({self.acknowledged}, {self.acknowledged + 1})
        require(is_whole, f"{self.keys} have {found} after {self.acknowledged} commits")
        self.commit(node)


def read(node: Node, key: str) -> int:
    get = partial(node.get, f"/v1/tables/pairs/rows/{key}")
    return int(retry(get, WAIT_SECONDS_MAX, pause=0.02)["value"])


def waits_after_kill(coordinator: Node, survivor: Node) -> dict[str, float]:
    """Kills a node amid its transactions. Returns the seconds until each key could be read."""
    unused = itertools.cycle([keys_in(shard) for shard in survivor.data_shards()])
    writers = [Writer([next(keys) for keys in itertools.islice(unused, 2)]) for _ in range(WRITERS)]
    keys = [key for writer in writers for key in writer.keys]
    with ThreadPoolExecutor(len(writers) + len(keys)) as pool:
        running = [pool.submit(writer.commit_until_failure, coordinator) for writer in writers]
        try:
            is_warm = all(writer.is_warm.wait(WAIT_SECONDS_MAX) for writer in writers)
            errors = [it.exception() for it in running if it.done()]
            require(is_warm and not errors, f"a writer has stopped before the kill: {errors[:1]}")
        finally:
            killed = time.monotonic()
            coordinator.kill()

        def wait_for(key: str) -> float:
            read(survivor, key)
            return time.monotonic() - killed

        waits = dict(zip(keys, pool.map(wait_for, keys), strict=True))
    for writer in writers:
        writer.verify(survivor)
    return waits


def kill(run: Run) -> Figures:
    cluster = run.start(run.binary)
    cluster.nodes[0].request("POST", "/v1/tables", {"name": "pairs"})
    longest = 0.0
    locked = []
    for number in range(run.sizes.kills):
        cluster.until_balanced()
        coordinator = cluster.nodes[number % NODES]
        survivor = cluster.nodes[(number + 1) % NODES]
        led = [shard for shard in survivor.data_shards() if shard["leader"] == coordinator.id()]
        for key, seconds in waits_after_kill(coordinator, survivor).items():
            longest = max(longest, seconds)
            if seconds > LOCKED_SECONDS and not any(holds(shard, key) for shard in led):
                locked.append(seconds)
        coordinator.start()
    require(locked, "no kill has left a key locked")
    return {
        "locked keys whose leader survived": len(locked),
        "longest wait for one of them, s": max(locked),
        "longest wait for any key, s": longest,
    }


MEASUREMENTS = {it.__name__: it for it in (transfers, contention, kill)}


def main() -> int:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("transactions: terminated"))
    has_failed = False
    for name in arguments.only:
        print(name, flush=True)
        began = time.monotonic()
        try:
            with Run(arguments) as run:
                for figure, value in MEASUREMENTS[name](run).items():
                    print(f"  {figure}: {show(value)}")
        except (Failure, OSError, subprocess.TimeoutExpired) as failure:
            print(f"  FAILED: {failure}")
            has_failed = True
        print(f"  took {time.monotonic() - began:.0f} s", flush=True)
    return int(has_failed)


def parse_arguments() -> argparse.Namespace:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--generator", type=Path, help="default: breccia-load beside the binary")
    parser.add_argument("--only", default=",".join(MEASUREMENTS), help="default: %(default)s")
    parser.add_argument("--port", type=int, default=27_000, help="the first of nine")
    parser.add_argument("--small", action="store_true", help="use tiny sizes, to test this script")
    for name, default in dataclasses.asdict(Sizes()).items():
        flag = f"--{name.replace('_', '-')}"
        parser.add_argument(flag, type=int, metavar="N", help=f"default: {default}")
    arguments = parser.parse_args()
    arguments.only = arguments.only.split(",")
    arguments.generator = arguments.generator or arguments.binary.with_name("breccia-load")
    for name in set(arguments.only).difference(MEASUREMENTS):
        parser.error(f"{name} is not one of {', '.join(MEASUREMENTS)}")
    for binary in (arguments.binary, arguments.generator):
        if not binary.is_file():
            parser.error(f"there is no binary at {binary}")
    given = {name: it for name in dataclasses.asdict(SMALL) if (it := getattr(arguments, name))}
    arguments.sizes = dataclasses.replace(SMALL if arguments.small else Sizes(), **given)
    return arguments


if __name__ == "__main__":
    sys.exit(main())
