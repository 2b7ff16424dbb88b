"""Compares three nodes with three servers each of MongoDB, etcd and Redis.

Each baseline starts empty beside a new cluster of eight shards, and both load 100,000 rows of 100
bytes. 64 callers read uniformly chosen rows, and then overwrite them; reads come first, because
etcd's can slow down after many writes. The systems alternate for five rounds of 4 s. Both sides use
the same client program, with one thread, because it shares the cores with the servers.

mongodb   `find` and `update` by `_id` with `w: "majority", j: true`, against GET and SET
etcd      unary gRPC calls through all servers
redis     GET, and SET with `WAIT 1 0`; `appendfsync always` on all servers

The remaining differences in guarantees favor the baselines. A primary answers reads without
confirming that it is still the primary, and WAIT promises only that a replica has received the
write. Redis runs without failover software, and never rewrites its log.

breccia-load must be beside the binary. The exit code is 1 if a request fails or a row is missing; a
slow run does not count as a failure.
"""

import json
import os
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median

from cluster_bench_peers import Etcd, Mongo, Peer, Redis, addresses
from failures import require
from indexes_measurements import Figures, ratio
from postgres_bench import main
from postgres_bench_clusters import Breccia, Setup
from postgres_bench_run import CONNECTIONS, Run, Sizes

VALUE_BYTES = 100
WARM_UP_SECONDS = 1
# Reads come first, because etcd reads more slowly after many writes.
WORKLOADS = {"reads": "c", "writes": "w"}


@dataclass(frozen=True)
class Round:
    rate: float
    p99_milliseconds: float


# Runs one round of the named workload.
Load = Callable[[str], Round]


def against(kind: type[Peer], run: Run) -> Figures:
    breccia = run.empty_breccia(run.sizes.memory_mebibytes)
    setup = Setup(run.scratch(), run.port + Breccia.PORTS, run.sizes.memory_mebibytes)
    peer = run.enter_context(kind(setup))
    if kind is Etcd:
        own = f"grpc+unary://{addresses(*(node.http for node in breccia.nodes))}"
    else:
        own = f"resp+cluster://{addresses(*(node.resp for node in breccia.nodes))}"
    bench = partial(
        breccia.nodes[0].run,
        "bench",
        f"--records={run.sizes.records}",
        f"--value-bytes={VALUE_BYTES}",
        f"--connections={CONNECTIONS}",
        f"--seconds={run.sizes.seconds}",
        f"--warmup={WARM_UP_SECONDS}",
        "--distribution=uniform",
        "--json",
    )

    def one_round(target: str, workload: str) -> Round:
        report = bench(f"--target={target}", f"--workload={WORKLOADS[workload]}", "--no-load")
        measured = json.loads(report)["targets"][0]["rounds"][0]
        require(measured["failed"] == measured["missing"] == 0, f"{target}: {measured}")
        return Round(measured["ops_per_second"], measured["operations"]["all"]["p99_us"] / 1e3)

    targets = [own, peer.open()]
    for target in targets:
        bench(f"--target={target}", "--load-only")
    figures = compare(run, breccia, *(partial(one_round, target) for target in targets))
    peer.check_running()
    return figures


class Series:
    """The rounds of one workload on one system."""

    def __init__(self, load: Callable[[], Round], seconds: int) -> None:
        self.load = load
        self.seconds = seconds
        self.p99_milliseconds: list[float] = []
        self.client_microseconds: list[float] = []

    def measure(self) -> float:
        until_idle(self.seconds)
        before = children_seconds()
        measured = self.load()
        requests = measured.rate * (WARM_UP_SECONDS + self.seconds)
        self.client_microseconds.append((children_seconds() - before) / requests * 1e6)
        self.p99_milliseconds.append(measured.p99_milliseconds)
        return measured.rate


def compare(run: Run, breccia: Breccia, own: Load, peer: Load) -> Figures:
    figures: Figures = {}
    for workload in WORKLOADS:
        breccia.settle()
        both = [Series(partial(load, workload), run.sizes.seconds) for load in (own, peer)]
        rates = run.alternate(*(series.measure for series in both))
        for name, series, rounds in zip(["Breccia", "baseline"], both, rates, strict=True):
            figures |= {
                f"{workload}/s, {name}": median(rounds),
                f"{workload}, p99 ms, {name}": median(series.p99_milliseconds),
                f"{workload}, µs in the client, {name}": median(series.client_microseconds),
            }
        figures[f"{workload}, Breccia ÷ baseline"] = ratio(*rates)
    return figures


def children_seconds() -> float:
    """Returns the processor time of the programs that have ended, which excludes the servers."""
    times = os.times()
    return times.children_user + times.children_system


def until_idle(seconds_max: int) -> None:
    """Waits until the machine uses under a third of a core, so that replicas have caught up."""

    def busy_seconds() -> float:
        user_nice_system = Path("/proc/stat").read_text().split()[1:4]
        return sum(map(int, user_nice_system)) / os.sysconf("SC_CLK_TCK")

    pause = 0.25
    deadline = time.monotonic() + seconds_max
    while time.monotonic() < deadline:
        before = busy_seconds()
        time.sleep(pause)
        if busy_seconds() - before < pause / 3:
            return
    print("  the machine is not idle", flush=True)


MEASUREMENTS: dict[str, Callable[[Run], Figures]] = {
    "mongodb": partial(against, Mongo),
    "etcd": partial(against, Etcd),
    "redis": partial(against, Redis),
}

if __name__ == "__main__":
    sys.exit(main(__doc__, MEASUREMENTS, Sizes(seconds=4, rounds=5)))
