"""Copies seeded tables by export and import, by backup and restore, and through a change feed.

Rows and fields expire meanwhile, and the commands are killed at random points and run again. A
command that is not killed must succeed, and its copy must equal the model. The seed determines the
data, but not the timing. tools/compare/round-trip.sh starts the nodes.
"""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from random import Random

from node import run
from round_trip_data import NEVER, Data, Facts, Plain, Redis, Sums, Versioned, field_of, now

COMMAND_SECONDS_MAX = 120
# A paced import lasts for several of a node's checks for expired data.
PACED_IMPORT_SECONDS = 6


class Fault(Exception):
    """A command has failed without a cause, or its copy is wrong."""


def compare(model: Facts, read: Callable[[], Facts]) -> None:
    """Compares a copy with the model. Data that expires during the read may be absent."""
    began = now()
    copy = read()
    ended = now()
    possible = {at: fact for at, fact in model.items() if fact.expires_at >= began}
    differences = {
        "missing": [at for at, it in model.items() if it.expires_at > ended and at not in copy],
        "unexpected": [at for at in copy if at not in possible],
        "different": [at for at, it in copy.items() if possible.get(at, it) != it],
    }
    found = [f"{len(at)} {name}, such as {at[0]}" for name, at in differences.items() if at]
    if found:
        raise Fault(f"exit code 0, but of {len(possible)} values: {'; '.join(found)}")


class Round:
    """One table and its three copies."""

    def __init__(self, seed: int, port: int, folder: Path, counts: Counter[str]) -> None:
        self.seed = seed
        self.dice = Random(seed)
        self.folder = folder
        self.counts = counts
        kinds: list[Callable[[Random], Data]] = [lambda it: Redis(it, port), Plain, Versioned, Sums]
        self.data = kinds[seed % len(kinds)](self.dice)

    def run(self) -> None:
        data = self.data
        data.create(data.source)
        run("table", "alter", data.source, "--changes", "1h")
        data.write(data.keys)
        self.change_source()
        run("backup", "now")
        for copy in (self.export_and_import, self.restore, self.follow):
            data.create(data.target)
            try:
                copy()
                self.counts["equal copies"] += 1
            except Fault as fault:
                print(
                    f"seed {self.seed}, {type(data).__name__}, {copy.__name__}: {fault}",
                    file=sys.stderr,
                )
                self.counts["faults"] += 1
            data.drop(data.target)
        data.drop(data.source)

    def change_source(self) -> None:
        keys = self.data.keys
        self.data.delete(self.dice.sample(keys, len(keys) // 10))
        self.data.write(self.dice.sample(keys, len(keys) // 10))

    def finish(self, *arguments: str | Path, reset: Callable[[], None] = lambda: None) -> None:
        """Runs a command until an attempt ends before it is killed."""
        delays = [0.02 * 50 ** self.dice.random() for _ in range(self.dice.randint(0, 2))]
        for seconds in [*delays, COMMAND_SECONDS_MAX]:
            command = [os.environ["BRECCIA"], *arguments]
            try:
                subprocess.run(command, capture_output=True, text=True, check=True, timeout=seconds)
                return
            except subprocess.TimeoutExpired:
                self.counts["kills"] += 1
                reset()
            except subprocess.CalledProcessError as error:
                raise Fault(f"exit code {error.returncode}: {error.stderr.strip()}") from error
        raise Fault(f"{arguments[0]} did not end within {COMMAND_SECONDS_MAX} seconds")

    def export_and_import(self) -> None:
        data = self.data
        export = ["export", data.source]
        files = self.folder / "export"
        if self.dice.random() < 0.5:
            export += ["--format", "parquet", "--to", str(files)]
            self.finish(*export, reset=lambda: shutil.rmtree(files, ignore_errors=True))
        else:
            files.mkdir()
            (files / "rows.ndjson").write_text(run(*export).stdout)
        options = []
        if any(fact.expires_at != NEVER for fact in data.facts.values()):
            size = sum(len(at.key) + len(fact.value) for at, fact in data.facts.items())
            options += ["--bandwidth", f"{size // 1024 // PACED_IMPORT_SECONDS}KiB/s"]
        if not isinstance(data, Redis) and self.dice.random() < 0.5:
            (files / "_SUCCESS").touch()
            options += ["--replace", "--discard"]
        self.finish("import", data.target, files, *options)
        compare(data.facts, lambda: data.read(data.target))

    def restore(self) -> None:
        data = self.data
        options = ["--replace", "--discard", "--discard-writes"]
        self.finish("backup", "restore", data.source, "--as", data.target, *options)
        compare(data.facts, lambda: data.read(data.target))

    def follow(self) -> None:
        """Applies all output of a consumer, between whose crashes the table changes."""
        command = ["changes", self.data.source, "--initial", "--until-current"]
        command += ["--cursor-file", str(self.folder / "cursor"), "--exec", "cat"]
        output = ""
        for _ in range(self.dice.randint(1, 3)):
            output += self.output_until_killed(command)
            self.change_source()
        output += run(*command).stdout
        lines = map(json.loads, filter(None, output.split("\n")))
        latest = {field_of(line, "key"): line for line in lines}
        rows = {key: line for key, line in latest.items() if not line.get("deleted")}
        compare(self.data.rows(), lambda: self.data.read_feed(rows))

    def output_until_killed(self, arguments: list[str]) -> str:
        """Returns the complete lines of a command that is killed after some of them."""
        with subprocess.Popen([os.environ["BRECCIA"], *arguments], stdout=subprocess.PIPE) as it:
            assert it.stdout
            count = self.dice.randrange(len(self.data.keys))
            output = b"".join(it.stdout.readline() for _ in range(count))
            time.sleep(self.dice.choice([0, 0, 0.3]))
            it.kill()
            output += it.stdout.read()
        if it.returncode == -signal.SIGKILL:
            self.counts["kills"] += 1
        elif it.returncode != 0:
            raise Fault(f"exit code {it.returncode}")
        return output[: output.rfind(b"\n") + 1].decode()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("port", type=int, help="the node's port for the Redis protocol")
    parser.add_argument("--seed", type=int, required=True, help="the seed of the first round")
    parser.add_argument("--rounds", type=int, required=True, help="four cover all kinds of table")
    options = parser.parse_args()
    counts = Counter({"equal copies": 0, "faults": 0, "kills": 0})
    for seed in range(options.seed, options.seed + options.rounds):
        with tempfile.TemporaryDirectory() as folder:
            # A restore that is killed leaves its temporary files behind.
            os.environ["TMPDIR"] = folder
            Round(seed, options.port, Path(folder), counts).run()
    print(", ".join(f"{count} {name}" for name, count in counts.items()))
    sys.exit(counts["faults"] > 0)


if __name__ == "__main__":
    main()
