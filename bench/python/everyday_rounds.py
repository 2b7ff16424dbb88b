"""Measures one kind of statement, or the steps of a load, on one system."""

import contextlib
import re
import shlex
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from everyday_data import Table
from everyday_kinds import Kind, result_of
from failures import require
from node import timed
from paired import Round
from postgres_bench_clusters import Servers
from postgres_server import ENVIRONMENT
from postgres_session import Request, Session

WARM_UP_SECONDS = 1
STALL_SECONDS_MAX = 120
TRIES_MAX = 10
# With fewer runs per client after the warm-up, the runs at the edges would distort the rate.
RUNS_MIN = 5
SCAN = "select branch, count(*), sum(cents) from ledger group by branch order by branch"
STEPS = ["copy-unique", "copy", "first-scan", "index-build"]


def session_of(servers: Servers) -> contextlib.closing[Session]:
    return contextlib.closing(Session(servers.url(), "UTC"))


@dataclass(frozen=True)
class Load:
    """The runs of a kind's script by pgbench."""

    pgbench: Path
    kind: Kind
    script: Path
    seconds: int
    threads: int

    def command(self, servers: Servers) -> list[str]:
        url = servers.url() if self.kind.clients == 1 else servers.spread_url()
        flags = ["-n", f"--max-tries={TRIES_MAX}", f"-T{WARM_UP_SECONDS + self.seconds}"]
        flags.append(f"-j{min(self.threads, self.kind.clients)}")
        return [str(self.pgbench), *flags, *self.kind.flags(), f"-f{self.script}", url]

    def save_command(self, servers: Servers, path: Path) -> None:
        *command, url = self.command(servers)
        path.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@" {shlex.quote(url)}\n')
        path.chmod(0o755)

    def round(self, servers: Servers) -> Round:
        before = self.count(servers)
        with tempfile.TemporaryDirectory() as folder:
            samples = self.run(servers, folder)
            # Each thread has its own log.
            lines = [it for log in Path(folder).iterdir() for it in log.read_text().splitlines()]
        ends = [int(it[4]) + int(it[5]) / 1e6 for it in map(str.split, lines)]
        if self.kind.counter:
            added = self.count(servers) - before
            require(added == self.kind.step * len(ends), f"{len(ends)} runs have added {added}")
            servers.until_idle()
        start, warm, end, drained = samples
        if sum(warm.time < it <= end.time for it in ends) < RUNS_MIN * self.kind.clients:
            warm, end = start, drained
        runs = sum(warm.time < it <= end.time for it in ends)
        return Round(runs / (end.time - warm.time), (end.used - warm.used) / runs * 1e6)

    def run(self, servers: Servers, folder: str) -> list["Sample"]:
        """Returns samples from the start, the warm-up's end, the deadline and pgbench's exit."""
        program, *arguments = self.command(servers)
        samples = [Sample.of(servers)]
        with subprocess.Popen(
            [program, "--log", *arguments],
            cwd=folder,
            env=ENVIRONMENT,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            try:
                for seconds in (WARM_UP_SECONDS, WARM_UP_SECONDS + self.seconds):
                    time.sleep(max(0, samples[0].time + seconds - time.time()))
                    samples.append(Sample.of(servers))
                report, _ = process.communicate(timeout=STALL_SECONDS_MAX)
            finally:
                process.kill()
        has_succeeded = process.returncode == 0 and re.search(r"failed transactions: 0 ", report)
        require(has_succeeded, f"pgbench failed: {report[:600]}")
        return [*samples, Sample.of(servers)]

    def count(self, servers: Servers) -> int:
        if not self.kind.counter:
            return 0
        with session_of(servers) as session:
            count = int(result_of(session, Request(self.kind.counter)).rows[0][0] or 0)
        return count


@dataclass(frozen=True)
class Sample:
    # The wall clock, as in pgbench's log.
    time: float
    # The processor seconds of all servers.
    used: float

    @staticmethod
    def of(servers: Servers) -> "Sample":
        return Sample(time.time(), servers.processor_seconds())


def load_steps(servers: Servers, table: Table, folder: Path) -> dict[str, Round]:
    """Loads a table with and without a unique column, scans it and indexes it, per row."""
    unique = replace(table, columns=f"{table.columns}, unique (note)")

    def measure(step: Callable[[], object]) -> Round:
        before = servers.processor_seconds()
        _, seconds = timed(step)
        servers.until_idle()
        used = servers.processor_seconds() - before
        return Round(table.rows / seconds, used / table.rows * 1e6)

    with servers.connect() as connection:

        def load(loaded: Table) -> Round:
            connection.execute(f"drop table if exists {table.name}")
            servers.until_idle()
            return measure(lambda: loaded.load(servers, folder, waits_for_standbys=True))

        rounds = [
            load(unique),
            load(table),
            measure(lambda: connection.execute(SCAN)),
            measure(lambda: connection.execute(f"create index on {table.name} (account)")),
        ]
        return dict(zip(STEPS, rounds, strict=True))
