"""Runs seeded, interleaved schedules of two to four connections in Breccia and in PostgreSQL 18.

After each step, it compares who waits, the rows, the counts and the SQLSTATEs, and at the end the
table's contents. It prints a short schedule for each class of differences.

The comparison is exact. Instead of tolerating these differences by design, schedules avoid them:

- Plain reads never wait for `lock table`. They hold no table lock.
- A statement locks several rows in another order, so only statements with one row wait.
- After a wait, a row that no longer matches is not kept locked.
- A waiter does not follow a changed primary key, and sees a row that was deleted and reinserted.
- Above `read committed`, an update that changes no value conflicts only at the commit.
- Above `read committed`, 40001 can replace another outcome of an insert, a unique value or `nowait`.
- A stored unique value waits only for a writer that gives it up, and not with `do nothing`.
- `lock table` takes one shard after the other, so it has no fixed place among other waiters.
- Another member of a deadlock can fail, so a deadlock ends its schedule with exactly one 40P01.

Several statements wait for one row only if PostgreSQL serves them in a fixed order.
"""

import argparse
import contextlib
import os
import re
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain, islice
from typing import NamedTuple

import postgres_server
from failures import Failure, require
from postgres_cluster import NODES, secured_cluster
from postgres_schedules_scope import Scope, is_deadlock
from postgres_schedules_server import Answer, Observation, Server
from postgres_schedules_steps import ROWS, Generator, Kind, Setup, Step

NAMES = "ABCD"
PROPOSALS_MAX = 1_000
PROGRESS_SCHEDULES = 500
REFERENCE_PATIENCE_SECONDS = 60
SHRINK_SECONDS_MAX = 20


@dataclass
class Schedule:
    """Steps, and what PostgreSQL has done with them."""

    setup: Setup
    steps: list[Step] = field(default_factory=list)
    observations: list[Observation] = field(default_factory=list)
    # A schedule that ends in a deadlock has no final contents.
    contents: Answer | None = None

    def has_deadlock(self) -> bool:
        return any(map(is_deadlock, self.observations[-1:]))


class Difference(NamedTuple):
    symptom: str
    # The number of steps up to and including the one that shows the difference.
    length: int
    found: str
    expected: str


def record(reference: Server, setup: Setup, proposals: Iterable[Step], length: int) -> Schedule:
    """Runs up to `length` proposals in PostgreSQL, and then commits the open transactions.

    If a step turns out to be out of scope, the run starts again without it.
    """
    proposals = iter(proposals)
    kept: list[Step] = []
    while True:
        # A new table has no statistics that change plans, and no autovacuum that locks it.
        reference.drop_tables()
        reference.start(setup)
        schedule, scope = Schedule(setup), Scope(setup.connections)
        steps = islice(filter(scope.admits, chain(kept, proposals)), length)
        if not extend(schedule, reference, scope, steps):
            kept = schedule.steps
        elif schedule.has_deadlock():
            return schedule
        else:
            # If one of the commits is out of scope, the schedule must end earlier.
            kept = schedule.steps[:-1]
            length = len(kept)
            if extend(schedule, reference, scope, commits(scope)):
                schedule.contents = reference.contents()
                return schedule
        reference.abandon()


def extend(schedule: Schedule, reference: Server, scope: Scope, steps: Iterable[Step]) -> bool:
    """Adds steps until a deadlock occurs. Returns False at the first one that is out of scope."""
    for step in steps:
        seen = reference.run(step)
        require(all(seen.blockers.values()), f"PostgreSQL hangs at {step.sql}")
        if not scope.accepts(step, seen):
            return False
        # PostgreSQL breaks some cycles without an error, by reordering a queue.
        if is_deadlock(seen) and not (schedule.setup.allows_deadlock and reference.victims() == 1):
            return False
        schedule.steps.append(step)
        schedule.observations.append(seen)
        if is_deadlock(seen):
            break
    return True


def commits(scope: Scope) -> Iterator[Step]:
    while connections := scope.can_commit():
        yield Step(connections[0], Kind.END, "commit")


def compare(server: Server, schedule: Schedule) -> Difference | None:
    server.start(schedule.setup)
    try:
        return first_difference(server, schedule)
    finally:
        server.abandon()


def first_difference(server: Server, schedule: Schedule) -> Difference | None:
    latest: dict[int, Step] = {}
    for length, (step, expected) in enumerate(
        zip(schedule.steps, schedule.observations, strict=True), 1
    ):
        latest[step.connection] = step
        if is_deadlock(expected):
            server.send(step.connection, step.sql)
            if (victims := server.victims()) == 1:
                return None
            return Difference("deadlock", length, f"{victims} victims", "1 victim")
        found = server.run(step, expected)
        # A difference in the step itself explains those of the waiters.
        for at in (step.connection, *expected.answers, *expected.blockers):
            ours, theirs = outcome(found, at), outcome(expected, at)
            if ours != theirs:
                subject = ("" if at == step.connection else "waiting ") + latest[at].kind.value
                symptom = f"{subject}: {shape(ours)} instead of {shape(theirs)}"
                return Difference(symptom, length, f"{NAMES[at]} {ours}", f"{NAMES[at]} {theirs}")
    if (contents := server.contents()) != schedule.contents:
        return Difference("contents", len(schedule.steps), str(contents), str(schedule.contents))
    return None


def outcome(seen: Observation, at: int) -> str:
    """Omits the blockers, because PostgreSQL names only one of the holders of a row."""
    if at in seen.answers:
        return str(seen.answers[at])
    return "waits" if seen.blockers[at] else "hangs"


def shape(text: str) -> str:
    return "a result" if text[0].isupper() else text


def shrink(reference: Server, server: Server, schedule: Schedule, difference: Difference) -> str:
    """Removes steps while the symptom stays, and returns the rest as a script."""
    deadline = time.monotonic() + SHRINK_SECONDS_MAX
    has_shrunk = True
    while has_shrunk:
        has_shrunk = False
        for at in reversed(range(difference.length)):
            if at >= difference.length or time.monotonic() > deadline:
                continue
            steps = schedule.steps[:at] + schedule.steps[at + 1 : difference.length]
            shorter = record(reference, schedule.setup, steps, len(steps))
            again = compare(server, shorter)
            if again and again.symptom == difference.symptom and again.length < difference.length:
                schedule, difference, has_shrunk = shorter, again, True
    lines = [f"{schedule.setup.definition()}; insert into t values {ROWS};"]
    for step, seen in zip(schedule.steps[: difference.length], schedule.observations, strict=False):
        lines.append(f"{NAMES[step.connection]}: {step.sql}; -- {outcome(seen, step.connection)}")
    lines += [f"Breccia:    {difference.found}", f"PostgreSQL: {difference.expected}"]
    return "\n".join(f"  {it}" for it in lines)


def coverage(schedule: Schedule) -> Counter[str]:
    counts = Counter(steps=len(schedule.steps), deadlocks=int(schedule.has_deadlock()))
    for step, seen in zip(schedule.steps, schedule.observations, strict=True):
        counts.update(f"errors {it.state}" for it in seen.answers.values() if it.state)
        if step.connection in seen.blockers:
            counts[f"waits of {step.kind.value}"] += 1
            counts["waits beside another"] += len(seen.blockers) > 1
    return counts


def run(reference: Server, server: Server, options: argparse.Namespace) -> None:
    counts = Counter[str]()
    findings: dict[str, list[int]] = {}
    for seed in range(options.seed, options.seed + options.schedules):
        generator = Generator(seed)
        proposals = (generator.step() for _ in range(PROPOSALS_MAX))
        steps = (it for it in proposals if not (options.skip and re.search(options.skip, it.sql)))
        schedule = record(reference, generator.setup, steps, generator.length)
        counts.update(coverage(schedule), schedules=1)
        if difference := compare(server, schedule):
            if difference.symptom not in findings:
                protocol = "extended" if generator.setup.uses_extended_protocol else "simple"
                print(f"\n{difference.symptom} (seed {seed}, {protocol} protocol)", flush=True)
                print(shrink(reference, server, schedule, difference), flush=True)
            findings.setdefault(difference.symptom, []).append(seed)
        if len(findings) >= options.limit:
            break
        if counts["schedules"] % PROGRESS_SCHEDULES == 0:
            print(f"{counts['schedules']:,} of {options.schedules:,} schedules", flush=True)
    print("", *(f"{count:8,} {name}" for name, count in sorted(counts.items())), sep="\n")
    for symptom, seeds in findings.items():
        print(f"{len(seeds):8,} differ in {symptom}; seeds {seeds[:10]}")
    require(not findings, f"{sum(map(len, findings.values()))} schedules differ")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("urls", nargs="*", metavar="URL", help="of one cluster; default: start one from $BRECCIA")
    add("--reference", metavar="URL", help="default: start one from $POSTGRES_BIN")
    add("--seed", type=int, required=True, help="of the first schedule; each further one adds 1")
    add("--schedules", type=int, default=5_000, help="default: %(default)s")
    add("--limit", type=int, default=20, help="stop after this many classes of differences")
    add("--skip", help="omit the statements that match this regular expression")
    add("--patience", type=float, default=10, help="seconds for a statement to end or to wait")
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    for name in os.environ.keys() - postgres_server.ENVIRONMENT.keys():
        del os.environ[name]
    with contextlib.ExitStack() as stack:
        url = options.reference or stack.enter_context(postgres_server.reference())
        if not options.urls:
            cluster = stack.enter_context(secured_cluster())
            token = cluster.run("token", "admin")
            options.urls = [cluster.url(node, user="admin", password=token) for node in NODES]
        reference = Server([url], REFERENCE_PATIENCE_SECONDS)
        stack.callback(reference.close)
        server = Server(options.urls, options.patience)
        stack.callback(server.close)
        run(reference, server, options)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"schedules: {failure}")
