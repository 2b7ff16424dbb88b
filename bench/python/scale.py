"""Measures many nodes, many shards, lost zones, distant nodes and skewed load.

join            50 nodes start at once, with 32 shards, until they are balanced; then they idle
idle            the same idle time, on nodes that start one after another
start           a node with 256 shards starts, imports 20,000 rows, is killed, and starts again
start-many      the same with 1,024 shards
zones           twelve nodes start zone by zone, and each of three zones is killed in turn
zones-shuffled  the same, with nodes that start in a random order
import          one node imports ten million CSV rows of three short columns
distant-import  three nodes with a round trip of 70 ms import a million such rows
distant-backup  three nodes with a round trip of 150 ms back up 20,000 rows, beside a writer
skew            one of three nodes leads the shards of 3,000 busy keys; after two minutes, its share
                of the requests must be half or less
catch-up        a node is down for ten minutes while a shard receives 600 MiB, and must catch up
                without a snapshot

Each run gets a new cluster. Wall-clock times mostly show how the nodes compete for the cores.
Distance comes from scale_proxy.py, and a real link can be slower.

With two binaries, their runs alternate. The exit code is 1 if a run of the first binary fails, and
its logs are then kept; a slow run does not count as a failure.
"""

import argparse
import dataclasses
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import scale_measurements as measure
from failures import Failure
from scale_cluster import Cluster
from scale_measurements import Figures, Sizes


@dataclasses.dataclass(frozen=True)
class Measurement:
    run: Callable[[Cluster, Sizes], Figures]
    rounds: int = 1


def shuffled(zones: list[str]) -> list[str]:
    return random.sample(zones, len(zones))


MEASUREMENTS = {
    "join": Measurement(measure.join, rounds=3),
    "idle": Measurement(measure.idle),
    "start": Measurement(lambda cluster, sizes: measure.start(cluster, sizes.start_shards)),
    "start-many": Measurement(
        lambda cluster, sizes: measure.start(cluster, sizes.start_many_shards)
    ),
    "zones": Measurement(lambda cluster, sizes: measure.lose_zones(cluster, sizes, sorted)),
    "zones-shuffled": Measurement(
        lambda cluster, sizes: measure.lose_zones(cluster, sizes, shuffled), rounds=2
    ),
    "import": Measurement(measure.local_import, rounds=3),
    "distant-import": Measurement(measure.distant_import, rounds=3),
    "distant-backup": Measurement(measure.distant_backup),
    "skew": Measurement(measure.skew),
    "catch-up": Measurement(measure.catch_up),
}

SMALL = Sizes(
    nodes=4,
    zone_nodes=6,
    shards=4,
    start_shards=8,
    start_many_shards=16,
    import_rows=50_000,
    distant_rows=50_000,
    idle_seconds=2,
    skew_seconds=3,
    absent_seconds=3,
    absent_mebibytes=8,
)


def main() -> int:
    arguments = parse_arguments()
    given = {name: getattr(arguments, name) for name in dataclasses.asdict(SMALL)}
    given = {name: value for name, value in given.items() if value is not None}
    sizes = dataclasses.replace(SMALL if arguments.small else Sizes(), **given)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("scale: terminated"))
    has_failed = False
    table = ["| measurement | figure | binary | old | ratio of the medians |", "|---" * 5 + "|"]
    with tempfile.TemporaryDirectory(prefix="breccia-scale-") as work:

        def run(name: str, binary: Path) -> Figures:
            folder = Path(tempfile.mkdtemp(dir=work))
            return run_once(name, Cluster(binary.resolve(), folder, arguments.port), sizes)

        for name in arguments.only:
            new = []
            old = []
            for _ in range(arguments.rounds or MEASUREMENTS[name].rounds):
                new.append(run(name, arguments.binary))
                if arguments.old:
                    old.append(run(name, arguments.old))
            has_failed |= not all(new)
            table += rows_of(name, new, old)
    print("", *table, sep="\n")
    return int(has_failed)


def parse_arguments() -> argparse.Namespace:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("old", type=Path, nargs="?", help="a binary to compare with")
    parser.add_argument("--only", default=",".join(MEASUREMENTS), help="default: %(default)s")
    parser.add_argument("--rounds", type=int, help="default: 1 to 3, by measurement")
    parser.add_argument("--port", type=int, default=25_000, help="the first of three per node")
    parser.add_argument("--small", action="store_true", help="use tiny sizes, to test this script")
    for name, default in dataclasses.asdict(Sizes()).items():
        flag = f"--{name.replace('_', '-')}"
        parser.add_argument(flag, type=int, metavar="N", help=f"default: {default}")
    arguments = parser.parse_args()
    arguments.only = arguments.only.split(",")
    for name in arguments.only:
        if name not in MEASUREMENTS:
            parser.error(f"{name} is not a measurement; choose from {', '.join(MEASUREMENTS)}")
    for binary in filter(None, [arguments.binary, arguments.old]):
        if not binary.is_file():
            parser.error(f"there is no binary at {binary}")
    return arguments


def run_once(name: str, cluster: Cluster, sizes: Sizes) -> Figures:
    """Returns the figures of one run. A run that fails has none, and its logs are kept."""
    print(f"{name}: {cluster.binary}", flush=True)
    try:
        with cluster:
            figures = MEASUREMENTS[name].run(cluster, sizes)
            for node in cluster.nodes:
                node.running()
    except (Failure, OSError, subprocess.TimeoutExpired) as failure:
        kept = Path(tempfile.mkdtemp(prefix=f"breccia-scale-{name}-"))
        for log in cluster.folder.glob("*/log"):
            shutil.copy(log, kept / f"{log.parent.name}.log")
        print(f"  FAILED: {failure}\n  the logs are in {kept}", flush=True)
        figures = {}
    shutil.rmtree(cluster.folder)
    for figure, value in figures.items():
        print(f"  {figure}: {show(value)}", flush=True)
    return figures


def rows_of(name: str, new: list[Figures], old: list[Figures]) -> list[str]:
    rows = []
    for figure in next(filter(None, new + old), ["result"]):
        ratio = ""
        if old and all(new + old) and median(old, figure):
            ratio = f"{median(new, figure) / median(old, figure):.2f}"
        rows.append(f"| {name} | {figure} | {cell(new, figure)} | {cell(old, figure)} | {ratio} |")
    return rows


def median(runs: list[Figures], figure: str) -> float:
    return statistics.median(run[figure] for run in runs)


def cell(runs: list[Figures], figure: str) -> str:
    return "; ".join(show(run[figure]) if run else "failed" for run in runs)


def show(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


if __name__ == "__main__":
    sys.exit(main())
