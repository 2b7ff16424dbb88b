"""Compares the rates of two binaries, in alternating rounds of one second.

rest   one node with a million rows, and wrk on 32 connections: gets, SQL queries by key, puts
grpc   three nodes with 100,000 rows, and 64 callers of the Rust client: gets, puts
resp   the same over the Redis protocol

Each ratio divides the first binary's figure by the second's, and is the median over the pairs of
rounds. Its bounds are a 95 % confidence interval, which needs six rounds. On a shared machine, the
servers' processor time per request varies less than the rate.
"""

import argparse
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path

import indexes_measurements as one_node
import transactions_bench as three_nodes
from failures import Failure
from indexes_data import Request
from indexes_databases import Breccia
from paired import Round, alternate, compare, summarize
from scale import show

# For each request, the functions that measure a round on each binary.
Requests = dict[str, list[Callable[[], Round]]]

SMALL_ROWS = 2_000


@contextmanager
def rest(arguments: argparse.Namespace) -> Iterator[Requests]:
    def measure(database: Breccia, request: Request) -> Round:
        measured = database.round(request, 1, one_node.CONNECTIONS)
        database.settle()
        return measured

    sizes = one_node.Sizes(rows=SMALL_ROWS) if arguments.small else one_node.Sizes()
    systems = [
        one_node.System(str(binary), partial(Breccia, binary.resolve()))
        for binary in (arguments.binary, arguments.old)
    ]
    with (
        tempfile.TemporaryDirectory(prefix="breccia-bench-") as folder,
        one_node.Run(systems[0], sizes, Path(folder), arguments.port) as run,
    ):
        databases = [it for it in map(run.scratch, systems) if isinstance(it, Breccia)]
        for database in databases:
            one_node.verify(database)
        requests = {"gets": Request.GET, "SQL by key": Request.BY_KEY, "puts": Request.PUT}
        yield {
            name: [partial(measure, it, request) for it in databases]
            for name, request in requests.items()
        }


@contextmanager
def replicated(protocol: str, arguments: argparse.Namespace) -> Iterator[Requests]:
    sizes = three_nodes.SMALL if arguments.small else three_nodes.Sizes()
    with three_nodes.Run(argparse.Namespace(**vars(arguments), sizes=sizes)) as run:
        clusters = [run.start(arguments.binary), run.start(arguments.old)]
        load = partial(three_nodes.Load, run.generator, sizes=sizes, protocol=protocol)
        for cluster in clusters:
            load(cluster, workload="w").fill()
        yield {
            name: [load(it, workload=workload).round for it in clusters]
            for name, workload in {"gets": "c", "puts": "w"}.items()
        }


PROTOCOLS: dict[str, Callable[[argparse.Namespace], AbstractContextManager[Requests]]] = {
    "rest": rest,
    "grpc": partial(replicated, "grpc"),
    "resp": partial(replicated, "resp"),
}


def main() -> None:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("builds: terminated"))
    for protocol in arguments.only:
        print(protocol, flush=True)
        with PROTOCOLS[protocol](arguments) as requests:
            for name, loads in requests.items():
                new, old = alternate(arguments.rounds, *loads)
                figures = summarize(name, new) | compare(f"{name} ÷ the old binary", new, old)
                for figure, value in figures.items():
                    print(f"  {figure}: {show(value)}", flush=True)


def parse_arguments() -> argparse.Namespace:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("old", type=Path, help="the baseline")
    parser.add_argument("--generator", type=Path, help="default: breccia-load beside the binary")
    parser.add_argument("--only", default=",".join(PROTOCOLS), help="default: %(default)s")
    parser.add_argument("--rounds", type=int, default=16, help="default: %(default)s")
    parser.add_argument("--port", type=int, default=27_000, help="the first of 18")
    parser.add_argument("--small", action="store_true", help="use tiny tables, to test this script")
    arguments = parser.parse_args()
    arguments.only = arguments.only.split(",")
    arguments.generator = arguments.generator or arguments.binary.with_name("breccia-load")
    for name in set(arguments.only).difference(PROTOCOLS):
        parser.error(f"{name} is not one of {', '.join(PROTOCOLS)}")
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    generators = [] if arguments.only == ["rest"] else [arguments.generator]
    for binary in (arguments.binary, arguments.old, *generators):
        if not binary.is_file():
            parser.error(f"there is no binary at {binary}")
    return arguments


if __name__ == "__main__":
    try:
        main()
    except (Failure, OSError, subprocess.TimeoutExpired) as failure:
        sys.exit(f"builds: {failure}")
