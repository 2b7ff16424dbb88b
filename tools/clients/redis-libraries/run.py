"""Runs the workload of each library, kills leaders meanwhile, and judges the outcome.

A workload is a program with three roles, which run in a directory of their own:

- `produce` enqueues JOBS jobs over at least SPREAD_SECONDS. For each acknowledged job, it appends
  a name and the expected result to the file `acknowledged`.
- `work` runs jobs until it is killed, and appends each name and result to the file `done`.
- `check` verifies what the library has stored about the acknowledged jobs.

The short checks of checks.py run first. tools/clients/redis-libraries.sh describes the settings.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import redis

import checks
from cluster import Cluster, Failure

HERE = Path(__file__).parent
JOBS = int(os.environ.get("JOBS") or 10_000)
KILL_EVERY = float(os.environ.get("KILL_EVERY") or 10)
STALL = float(os.environ.get("STALL") or 60)
# Without this bound, a server that rejects most jobs would pass.
ACKNOWLEDGED_SHARE_MIN = 0.9


@dataclass(frozen=True)
class Library:
    database: int
    program: list[str]
    workers: int = 1


LIBRARIES = {
    "celery": Library(2, [sys.executable, str(HERE / "celery_jobs.py")]),
    "rq": Library(4, [sys.executable, str(HERE / "rq_jobs.py")], workers=2),
    "bullmq": Library(6, ["node", str(checks.INSTALLED / "bullmq_jobs.js")]),
    "sidekiq": Library(8, ["ruby", str(HERE / "sidekiq_jobs.rb")]),
}


class Run:
    """One library's workload, on a cluster or else on the server that URL names."""

    def __init__(self, name: str, directory: Path, cluster: Cluster | None) -> None:
        self.name = name
        self.library = LIBRARIES[name]
        self.directory = directory
        self.cluster = cluster
        self.node = cluster.follower(self.library.database) if cluster else 0
        server = cluster.url(self.node) if cluster else os.environ["URL"].rstrip("/")
        self.url = f"{server}/{self.library.database}"
        self.processes = ExitStack()
        directory.mkdir()
        for file in ("acknowledged", "done"):
            (directory / file).touch()

    def judge(self) -> bool:
        """Runs the workload, prints a summary, and returns whether the library passed."""
        if self.cluster:
            self.cluster.kills = self.cluster.pauses = 0
        began = time.monotonic()
        failure = None
        with self.processes:
            try:
                check_empty(self.url)
                self.work()
                self.check()
            except (Failure, redis.RedisError) as error:
                failure = error
        runs = Counter(name for name, _ in self.records("done"))
        kills, pauses = (self.cluster.kills, self.cluster.pauses) if self.cluster else (0, 0)
        print(
            f"{self.name}: {len(self.records('acknowledged'))} jobs acknowledged,"
            f" {len(runs)} done in {time.monotonic() - began:.0f} s;"
            f" ran twice: {sum(count > 1 for count in runs.values())};"
            f" leaders killed: {kills}; pauses of the clients' node: {pauses};"
            f" {f'FAILED: {failure}' if failure else 'passed'}",
            flush=True,
        )
        if failure:
            for log in sorted(self.directory.glob("*.log")):
                for line in log.read_text(errors="replace").splitlines()[-12:]:
                    print(f"  {log.stem}: {line[:300]}", flush=True)
        return failure is None

    def work(self) -> None:
        """Returns when every job has been enqueued, and every acknowledged job is done."""
        workers = [self.spawn("work") for _ in range(self.library.workers)]
        producer = self.spawn("produce")
        counts = (0, 0)
        progressed = reported = time.monotonic()
        kill_at = progressed + KILL_EVERY
        while producer.poll() is None or self.missing():
            if producer.returncode:
                raise Failure(f"the producer exited with code {producer.returncode}")
            if any(worker.poll() is not None for worker in workers):
                raise Failure("a worker exited")
            now = time.monotonic()
            before, counts = counts, (len(self.records("acknowledged")), len(self.results()))
            if counts != before:
                progressed = now
            elif now - progressed > STALL:
                missing = self.missing()
                raise Failure(f"no progress in {STALL:.0f} s; {len(missing)} lost: {missing[:10]}")
            if now - reported > 10:
                reported = now
                print(f"  {self.name}: {counts[0]} acknowledged, {counts[1]} done", file=sys.stderr)
            # A kill counts only if the workers have begun.
            if self.cluster and now >= kill_at and counts[1] > 0:
                kill_at = now + KILL_EVERY
                self.cluster.kill_leader(self.library.database, spared=self.node)
            time.sleep(0.25)
        if producer.returncode:
            raise Failure(f"the producer exited with code {producer.returncode}")

    def check(self) -> None:
        expected = dict(self.records("acknowledged"))
        for name, result in self.records("done"):
            if result != expected.get(name, result):
                raise Failure(f"job {name} has the result {result}, not {expected[name]}")
        if len(expected) < JOBS * ACKNOWLEDGED_SHARE_MIN:
            raise Failure("too few jobs were acknowledged")
        try:
            if self.spawn("check").wait(STALL + JOBS / 100):
                raise Failure("the library's own records are wrong")
        except subprocess.TimeoutExpired:
            raise Failure("the library's own records stayed incomplete") from None
        if self.cluster:
            self.cluster.check_alive()
            if not self.cluster.kills:
                raise Failure("no leader was killed")

    def spawn(self, role: str) -> subprocess.Popen[bytes]:
        settings = {
            "REDIS_URL": self.url,
            "JOBS": str(JOBS),
            "SPREAD_SECONDS": str(3 * KILL_EVERY if self.cluster else 0),
        }
        with (self.directory / f"{role}.log").open("ab") as log:
            process = subprocess.Popen(
                [*self.library.program, role],
                cwd=self.directory,
                env=os.environ | settings,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.processes.callback(kill_group, process)
        return process

    def missing(self) -> list[str]:
        results = self.results()
        return [name for name, _ in self.records("acknowledged") if name not in results]

    def results(self) -> dict[str, str]:
        return dict(self.records("done"))

    def records(self, file: str) -> list[tuple[str, str]]:
        # The last line may be incomplete.
        lines = (self.directory / file).read_text().split("\n")[:-1]
        return [(name, result) for name, _, result in (line.partition(" ") for line in lines)]


def check_empty(url: str) -> None:
    with redis.Redis.from_url(url, socket_timeout=STALL) as client:
        if client.dbsize():
            raise Failure(f"database {client.get_connection_kwargs().get('db', 0)} is not empty")


def kill_group(process: subprocess.Popen[bytes]) -> None:
    """Kills a process together with the processes that it has forked."""
    if process.returncode == 0:
        return  # It ended long ago, and its ID may have been reused.
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def selected_names() -> list[str]:
    known = [*checks.CHECKS, *LIBRARIES]
    if os.environ.get("URL"):
        print("redis-libraries: the Sentinel checks are not available with URL", file=sys.stderr)
        known = [name for name in known if name not in checks.SENTINEL_CHECKS]
    if not set(sys.argv[1:]) <= set(known):
        sys.exit(f"redis-libraries: the names are {', '.join(known)}")
    return list(dict.fromkeys(sys.argv[1:] or known))


def main() -> None:
    names = selected_names()
    short_checks = [name for name in names if name in checks.CHECKS]
    workloads = [name for name in names if name in LIBRARIES]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    directory = Path(tempfile.mkdtemp(prefix="redis-libraries-"))
    cluster = None if os.environ.get("URL") else Cluster(os.environ["BINARY"], directory)
    passed = False
    try:
        if cluster:
            cluster.start()
        elif short_checks:
            check_empty(os.environ["URL"])
        outcomes = [checks.judge(name, directory, cluster) for name in short_checks]
        outcomes += [Run(name, directory / name, cluster).judge() for name in workloads]
        passed = all(outcomes)
    except (Failure, redis.RedisError) as failure:
        print(f"redis-libraries: {failure}", file=sys.stderr)
    finally:
        if cluster:
            cluster.stop()
    if not passed:
        sys.exit(f"redis-libraries: failed; the logs and the data are in {directory}")
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
