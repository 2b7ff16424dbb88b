"""Runs seeded writes, loads and schema changes over Breccia's PostgreSQL port and in PostgreSQL 18.

It compares returned rows, counts and SQLSTATEs, and after each statement the tables' contents. It
prints a small script for each class of differences. docs/internals/postgres-write-comparison.md
describes the method, and tools/compare/sql.sh starts suitable nodes.
"""

import argparse
import contextlib
import itertools
import os
import re
import sys
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from random import Random
from typing import NamedTuple

from psycopg.pq import TransactionStatus

import postgres_server
from failures import Failure
from postgres_compare import ZONES, Finding, Report, Server, server_of, summary
from postgres_session import Answer, Error, Request, Result
from postgres_verdict import Outcome, Verdict, judge_error
from postgres_writes_blocks import CONTROL, Blocks
from postgres_writes_statements import Statements
from postgres_writes_tables import ACTION_FAULTS, DATA_FAULT, ROW_FAULTS, TABLE, Style, Tables
from sql_tree import NOTHING, Tree, listed, shrink

ROUND_STATEMENTS = 100
PROGRESS_STATEMENTS = 1_000
RECORDED_ROUND_STATEMENTS = 50
RECORDED_CONTENTS_INTERVAL = 10
SHRINK_SECONDS_MAX = 20
SHORT = "short paths"
GENERAL = "general path"
NON_ATOMIC = "non-atomic mode"
EQUAL = Verdict(Outcome.EQUAL)
CATALOG = [
    (
        "select attname, format_type(atttypid, atttypmod), attnotnull, atthasdef from pg_attribute"
        " where attrelid = 't1'::regclass and attnum > 0 and not attisdropped"
    ),
    "select contype from pg_constraint where conrelid = 't1'::regclass",
]


class Check(NamedTuple):
    verdict: Verdict
    route: str
    found: Answer
    expected: Answer
    # The query whose answers these are, unless they are the statement's own.
    probe: str = ""


def judge(found: Answer, expected: Answer) -> Verdict:
    if isinstance(found, Error):
        verdict = judge_error(NOTHING, found, expected)
        return verdict._replace(cause=re.sub(r"\w+_t[123]\w*|\bc\d+", "…", verdict.cause))
    if isinstance(expected, Error):
        return Verdict(Outcome.DIFFERENT, f"success instead of error {expected.state}")
    if found.tag != expected.tag:
        return Verdict(Outcome.DIFFERENT, "count")
    if found.columns != expected.columns:
        return Verdict(Outcome.DIFFERENT, "columns")
    if Counter(found.rows) != Counter(expected.rows):
        return Verdict(Outcome.DIFFERENT, "values")
    return EQUAL


def new_tables(url: str, style: Style) -> contextlib.closing[Tables]:
    return contextlib.closing(Tables(url, style, f"w{uuid.uuid4().hex[:8]}_"))


class Comparison:
    """PostgreSQL's tables, and a copy in Breccia for each route that a write can take."""

    def __init__(self, reference: Tables, routes: dict[str, Tables]) -> None:
        self.reference = reference
        self.routes = routes
        if GENERAL in routes:
            routes[GENERAL].texts("set breccia.short_writes = off")

    def run(self, statement: Tree) -> Check:
        """Runs a statement everywhere, and returns the worst result."""
        status = self.reference.status()
        is_trial = statement.kind != CONTROL and status != TransactionStatus.INERROR
        is_nested = is_trial and self.reference.begin_trial()
        expected = self.reference.run(statement)
        checks = []
        for route, tables in self.routes.items():
            if route == NON_ATOMIC and status == TransactionStatus.IDLE:
                # After a failure, this mode would leave some rows changed.
                is_safe = is_trial and isinstance(expected, Result)
                tables.texts(f"set breccia.non_atomic = {is_safe}")
            found = tables.run(statement)
            checks.append(Check(judge(found, expected), route, found, expected))
        is_rejected = all(it.verdict.outcome is Outcome.REJECTED for it in checks)
        has_failed = is_rejected or isinstance(expected, Error)
        if is_trial:
            has_failed = has_failed or all(self.fails_early(statement, it) for it in checks)
            self.reference.end_trial(is_nested, keeps=not has_failed)
            checks = [self.tolerate(statement, it) for it in checks]
        if is_nested and has_failed:
            # Undoing the trial has revived the block.
            self.reference.answer(Request("select 1 / 0"))
        for check in checks.copy():
            if check.verdict.outcome is Outcome.REJECTED and not has_failed:
                cause = f"rejected on only some routes: {check.verdict.cause}"
                checks.append(check._replace(verdict=Verdict(Outcome.DIFFERENT, cause)))
            if self.routes[check.route].status() != self.reference.status():
                checks.append(check._replace(verdict=Verdict(Outcome.DIFFERENT, "block status")))
        return max(checks, key=lambda it: list(Outcome).index(it.verdict.outcome))

    def tolerate(self, statement: Tree, check: Check) -> Check:
        states = [it.state for it in (check.found, check.expected) if isinstance(it, Error)]
        classes = ACTION_FAULTS if statement.kind == "alter" else ROW_FAULTS
        faults = {it for it in states if it.startswith(classes)}
        if len(faults) == 2 and states[0] in self.reference.faults(statement):
            return check._replace(verdict=Verdict(Outcome.TOLERATED, "several-faults"))
        has_bad_value = len(states) == 2 and states[1].startswith(DATA_FAULT)
        if has_bad_value and states[0] == self.reference.arbiter_fault(statement):
            return check._replace(verdict=Verdict(Outcome.TOLERATED, "missing-arbiter"))
        if self.fails_early(statement, check):
            return check._replace(verdict=Verdict(Outcome.TOLERATED, "unreached-constant"))
        return check

    def fails_early(self, statement: Tree, check: Check) -> bool:
        return (
            check.verdict.outcome is Outcome.DIFFERENT
            and isinstance(check.found, Error)
            and check.found.state.startswith(DATA_FAULT)
            and check.found.state in self.reference.deferred_faults(statement)
        )

    def check(self, statement: Tree) -> Check:
        """Runs a statement, and compares its tables afterward, even if it has failed."""
        check = self.run(statement)
        if check.verdict.outcome is Outcome.DIFFERENT or statement.kind == "select":
            return check
        # A probe inside a block would add guards, and so hide the commits that have none.
        if self.reference.status() != TransactionStatus.IDLE:
            return check
        names = ["t1", "t2"] if statement.kind == CONTROL else TABLE.findall(statement.sql())
        probes = [f"select * from {it}" for it in sorted(set(names))]
        for probe in probes + (CATALOG if statement.kind in ("create", "alter") else []):
            expected = self.reference.answer(Request(probe))
            for route, tables in self.routes.items():
                found = tables.answer(Request(probe))
                if (verdict := judge(found, expected)) != EQUAL:
                    subject = "catalog" if probe in CATALOG else "table"
                    cause = f"the {subject} afterward: {verdict.cause}"
                    return Check(Verdict(Outcome.DIFFERENT, cause), route, found, expected, probe)
        return check


class Round:
    """Statements on new tables, up to the first difference."""

    def __init__(self, seed: int, options: argparse.Namespace, report: Report) -> None:
        self.seed = seed
        self.options = options
        self.report = report
        self.server: Server = options.servers[seed % len(options.servers)]
        self.dice = dice = Random(seed)
        self.style = Style(dice.choice(ZONES), dice.random() < 0.4, dice.random() < 0.15)
        self.routes = [SHORT, GENERAL, NON_ATOMIC] if dice.random() < 0.2 else [SHORT, GENERAL]

    @contextlib.contextmanager
    def comparison(self, routes: list[str]) -> Iterator[Comparison]:
        with contextlib.ExitStack() as stack:
            yield Comparison(
                stack.enter_context(new_tables(self.options.reference, self.style)),
                {it: stack.enter_context(new_tables(self.server.url, self.style)) for it in routes},
            )

    def run(self) -> None:
        script: list[Tree] = []
        skip = self.options.skip
        with self.comparison(self.routes) as comparison:
            generator = Blocks if self.dice.random() < 0.5 else Statements
            statements = generator(self.dice, comparison.reference, self.dice.random() < 0.5)
            last = Tree(CONTROL, "commit")
            for statement in itertools.chain(
                itertools.islice(statements, ROUND_STATEMENTS - 1), [last]
            ):
                if skip and re.search(skip, statement.sql()):
                    self.report.counts["not compared: skipped"] += 1
                    if statement.kind == "create":
                        return
                    continue
                script.append(statement)
                check = comparison.check(statement)
                self.count(statement, check)
                if check.verdict.outcome is Outcome.DIFFERENT:
                    self.classify(script, check)
                    return
                if statement.kind == "create" and isinstance(check.found, Error):
                    return

    def count(self, statement: Tree, check: Check) -> None:
        if isinstance(check.expected, Error):
            result = f"error {check.expected.state}"
        else:
            result = "no rows" if check.expected.tag.endswith(" 0") else "success"
        counts = self.report.counts
        counts.update(["compared", f"on {self.server.name}", f"expecting {result}"])
        counts.update([f"of the kind {statement.kind}", *(f"with the {it}" for it in self.routes)])
        if counts["compared"] % PROGRESS_STATEMENTS == 0:
            progress = f"{counts['compared']:,} of {self.options.statements:,} statements"
            print(f"sql-compare: {progress}, at seed {self.seed}", flush=True)
        match check.verdict:
            case Verdict(Outcome.TOLERATED, rule):
                self.report.rules[rule] += 1
            case Verdict(Outcome.REJECTED, message):
                self.report.rejections.setdefault(message, []).append(statement.sql())

    def classify(self, script: list[Tree], check: Check) -> None:
        """Counts a difference under a finding whose forms it has, or shows it as a new one."""
        findings = self.report.findings
        symptom = f"{script[-1].kind}: {check.verdict.cause}"
        forms = script[-1].forms()
        known = next((it for it in findings if it.symptom == symptom and it.forms <= forms), None)
        if not known:
            script = shortened(script, lambda it: self.replay(it, check).verdict == check.verdict)
            forms = script[-1].forms() - {"untyped"}
            known = Finding(symptom, frozenset() if isinstance(check.found, Error) else forms)
        if known not in findings:
            place = f"seed {self.seed}, {self.server.name}, {check.route}, {self.style}"
            print(f"\n#{len(findings) + 1} {symptom} ({place})")
            self.show(script, check)
        findings[known] += 1

    def replay(self, script: Sequence[Tree], check: Check) -> Check:
        """Checks the last statement. A script that diverges in its blocks earlier is no match."""
        with self.comparison([check.route]) as comparison:
            for statement in script[:-1]:
                check = comparison.run(statement)
                if comparison.routes[check.route].status() != comparison.reference.status():
                    return check._replace(verdict=EQUAL)
            return comparison.check(script[-1])

    def show(self, script: list[Tree], check: Check) -> None:
        if (again := self.replay(script, check)).verdict == check.verdict:
            check = again
        else:
            print("  -- The difference did not recur when this route ran alone.")
        for statement in script:
            request = self.style.request(statement)
            given = request.data or list(map(tuple, request.parameters))
            print(f"  {request.sql};" + (f" -- {given!r}" if given else ""))
        if check.probe:
            print(f"  {check.probe};")
        print(f"  Breccia:    {described(check.found, check.expected)}")
        print(f"  PostgreSQL: {described(check.expected, check.found)}", flush=True)


def described(answer: Answer, other: Answer) -> str:
    return (f"{answer.tag}, " if isinstance(answer, Result) else "") + summary(answer, other)[:600]


def shortened(script: list[Tree], differs: Callable[[Sequence[Tree]], bool]) -> list[Tree]:
    """Removes runs of statements, and then parts of statements, while the last one differs."""
    deadline = time.monotonic() + SHRINK_SECONDS_MAX

    def fails(candidate: Sequence[Tree]) -> bool:
        return time.monotonic() < deadline and differs(candidate)

    *setup, last = script
    for size in (32, 8, 2, 1):
        for end in range(len(setup), 0, -size):
            rest = setup[: max(0, end - size)] + setup[end:]
            if fails([*rest, last]):
                setup = rest
    # The last statement goes first, because it determines the class and what the others must keep.
    last = shrink(last, lambda it: fails([*setup, it]))
    earlier = shrink(listed(setup, ";"), lambda it: fails([*it.children, last]))
    return [*earlier.children, last]


def recorded_round(seed: int, url: str) -> Iterator[str]:
    """Yields cases for the tests of crates/execution/statements, which know only one answer and no `copy`."""

    def case(sql: str, answer: Answer) -> str:
        if isinstance(answer, Error):
            return f"{sql}\n=> error {answer.state}\n"
        rows = [
            "|".join("null" if it is None else it.decode() for it in row) for row in answer.rows
        ]
        tag = [] if sql.startswith("select") else [answer.tag]
        return f"{sql}\n=> {'; '.join(sorted(rows) + tag)}\n"

    with new_tables(url, Style()) as tables:
        statements = (it for it in Statements(Random(seed), tables) if it.kind != "copy")
        for at, statement in enumerate(itertools.islice(statements, RECORDED_ROUND_STATEMENTS), 1):
            answer = tables.run(statement)
            if isinstance(answer, Result) or set(tables.faults(statement)) == {answer.state}:
                yield case(statement.sql(), answer)
            if at % RECORDED_CONTENTS_INTERVAL == 0:
                yield case(sql := "select * from t1", tables.answer(Request(sql)))
        yield case(sql := "drop table if exists t1, t2, t3", tables.answer(Request(sql)))


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("servers", nargs="*", type=server_of, metavar="NAME=POSTGRES_ADDRESS")
    parser.add_argument("--reference", metavar="URL", help="default: start one from $POSTGRES_BIN")
    parser.add_argument("--seed", type=int, required=True, help="the seed of the first round")
    parser.add_argument("--statements", type=int, default=50_000, help="rounded up to whole rounds")
    parser.add_argument("--limit", type=int, default=20, help="stop after this many findings")
    parser.add_argument("--skip", help="omit the statements that match this regular expression")
    parser.add_argument("--record", type=Path, metavar="FILE", help="save PostgreSQL's answers")
    options = parser.parse_args()
    if bool(options.servers) == bool(options.record):
        parser.error("give either servers or --record")
    return options


def main() -> None:
    options = parse_options()
    report = Report("statements")
    for name in os.environ.keys() - postgres_server.ENVIRONMENT.keys():
        del os.environ[name]
    size = RECORDED_ROUND_STATEMENTS if options.record else ROUND_STATEMENTS
    seeds = range(options.seed, options.seed + (options.statements + size - 1) // size)
    with contextlib.ExitStack() as stack:
        options.reference = options.reference or stack.enter_context(postgres_server.reference())
        if options.record:
            cases = (it for seed in seeds for it in recorded_round(seed, options.reference))
            options.record.write_text("\n".join(cases), "utf-8")
            return
        stack.callback(report.show)
        for seed in itertools.takewhile(lambda _: len(report.findings) < options.limit, seeds):
            Round(seed, options, report).run()
    report.exit()


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"sql-compare: {failure}")
