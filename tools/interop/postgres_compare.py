"""Runs seeded random queries over Breccia's PostgreSQL port and in PostgreSQL 18.

It compares values, column names, types, modifiers and SQLSTATEs, and prints a small query for each
cause of differences. Queries that Breccia rejects as unsupported are counted separately, and the
run fails if they exceed 2 %.

A query of tables runs with `breccia.executor` at `auto` and at `analytical`. The run fails if `explain`
shows that `auto` has given too few of them to the row executor. Each table has a twin with random
indexes, and the run also fails if no lookup uses one of those.

Each query is also sent to REST, whose answer must equal that of the port in UTC.

Each round has its own time zone and tables, and the rounds take turns on the servers. A server
without an HTTP address gets no tables. tools/compare/sql.sh starts suitable nodes.
"""

import argparse
import contextlib
import functools
import os
import re
import sys
import time
from collections import Counter
from dataclasses import dataclass, field
from random import Random
from typing import NamedTuple

import postgres_server
import sql_tables
from failures import Failure, require
from postgres_queries import Typed, parts_of, request_of
from postgres_session import Answer, Error, Plan, Reference, Request, Result, Session
from postgres_verdict import CONDITIONAL, DATA_EXCEPTION, Outcome, Verdict, judge
from rest_session import RestSession, as_in_rest
from sql_lookups import Lookups, on_twins, random_indexes, twin_of
from sql_queries import Queries
from sql_tables import Table
from sql_tree import Tree, shrink

# The queries of one round. Lookups come last, because their writes repeat values of `id`.
PARTS = {"constants": 30, "columns": 20, "relational": 35, "lookups": 15}
ZONES = ["UTC"] * 3 + ["Europe/Berlin", "America/New_York", "Asia/Kolkata", "GMT+03:30"]
FIRST_TABLE_ROWS = [30] * 9 + [400]
DECIMALS = {name for name, kind in sql_tables.KINDS.items() if kind == "decimal"}
REJECTED_SHARE_MAX = 0.02
# A short run may exceed that share by chance.
REJECTED_ALWAYS_ALLOWED = 5
ROW_EXECUTOR = "run by the row executor"
EXPLAINED = "explained"
ROW_EXECUTOR_SHARE_MIN = 0.5
# With fewer queries, the share depends on a few tables.
EXPLAINED_MIN = 200
LOOKUPS = "in the part lookups"
USED_INDEX = "lookups that used an index"
# With fewer lookups, all of them may happen to scan.
LOOKUPS_MIN = 15
THROUGH_REST = " through REST"
INDETERMINATE_DATATYPE = "42P18"
ATTEMPTS_MAX = 1000
ROWS_SHOWN = 5


class Server(NamedTuple):
    name: str
    url: str
    http: str


class Check(NamedTuple):
    verdict: Verdict
    request: Request
    found: Answer
    expected: Answer


class Finding(NamedTuple):
    symptom: str
    # The constructs in the smallest query that has the symptom.
    forms: frozenset[str]


@dataclass
class Report:
    subject: str = "queries"
    counts: Counter[str] = field(default_factory=Counter)
    rules: Counter[str] = field(default_factory=Counter)
    # The SQL of the rejected queries, by message.
    rejections: dict[str, list[str]] = field(default_factory=dict)
    findings: Counter[Finding] = field(default_factory=Counter)
    started: float = field(default_factory=time.monotonic)

    def rejected(self) -> int:
        return sum(map(len, self.rejections.values()))

    def show(self) -> None:
        for title, counts in ((self.subject, self.counts), ("tolerated differences", self.rules)):
            print(f"\n{title}:", *(f"{n:7} {name}" for name, n in sorted(counts.items())), sep="\n")
        print("\nrejected as unsupported:")
        for message, queries in sorted(self.rejections.items(), key=lambda it: -len(it[1])):
            print(f"{len(queries):7} {message}\n          {min(queries, key=len)}")
        print(f"\n{self.counts['compared']} {self.subject}, {self.rejected()} rejected, ", end="")
        print(f"{self.findings.total()} differences, in {time.monotonic() - self.started:.0f} s")
        for number, (finding, count) in enumerate(self.findings.items(), 1):
            print(f"{count:7} like #{number}, {finding.symptom}")

    def exit(self) -> None:
        allowed = max(REJECTED_ALWAYS_ALLOWED, REJECTED_SHARE_MAX * self.counts["compared"])
        if self.rejected() > allowed:
            raise Failure(f"more than {REJECTED_SHARE_MAX:.0%} of the {self.subject} were rejected")
        explained = self.counts[EXPLAINED]
        require(
            explained < EXPLAINED_MIN
            or self.counts[ROW_EXECUTOR] >= ROW_EXECUTOR_SHARE_MIN * explained,
            f"the row executor ran only {self.counts[ROW_EXECUTOR]} of {explained} queries",
        )
        require(
            self.counts[LOOKUPS] < LOOKUPS_MIN or self.counts[USED_INDEX], "no lookup used an index"
        )
        sys.exit(bool(self.findings))


class Round(contextlib.ExitStack):
    """Tables that both databases have, and the comparison of queries over them."""

    def __init__(self, seed: int, options: argparse.Namespace, report: Report) -> None:
        super().__init__()
        self.seed = seed
        self.options = options
        self.report = report
        self.dice = Random(seed)
        self.server: Server = options.servers[seed % len(options.servers)]
        self.zone = self.dice.choice(ZONES)
        self.is_extreme = self.dice.random() < 0.3
        self.breccia = self.enter_context(contextlib.closing(Session(self.server.url, self.zone)))
        self.analytical = self.enter_context(
            contextlib.closing(Session(self.server.url, self.zone, executor="analytical"))
        )
        self.utc = self.enter_context(contextlib.closing(Session(self.server.url, "UTC")))
        # The keys are appended to a symptom.
        self.executors = {"": self.breccia, " in the analytical engine": self.analytical}
        self.reference = self.enter_context(
            contextlib.closing(Reference(options.reference, self.zone))
        )
        self.tables: list[Table] = []
        self.indexes = random_indexes(self.dice)
        # The engine chooses other types for a query whose tables declare no decimals.
        self.omitted = DECIMALS if seed % 3 == 0 else set()
        # How the current query is sent.
        self.binds = False
        self.is_binary = False
        self.forces_twins = False

    def run(self) -> None:
        parts = self.options.parts if self.server.http else ["constants"]
        if parts != ["constants"]:
            self.create_tables()
        for part in (it for it in PARTS if it in parts):
            # Each part has its own dice, so that it can be repeated alone.
            self.dice = Random(f"{part} {self.seed}")
            for _ in range(PARTS[part]):
                if not any(self.compare(part, self.generate(part)) for _ in range(ATTEMPTS_MAX)):
                    raise Failure(f"no query of the part {part} could be compared")

    def rest(self) -> RestSession:
        """Returns a new connection, because a node closes those that stay idle."""
        return RestSession(self.server.http)

    def create_tables(self) -> None:
        rest = self.rest()
        types = {name: it for name, it in sql_tables.COLUMNS.items() if name not in self.omitted}
        sizes = [self.dice.choice(FIRST_TABLE_ROWS), self.dice.choice([0, 1, 4, 7, 7, 7]), 10]
        indexes = list(filter(self.omitted.isdisjoint, self.indexes))
        for name, size in zip("tuv", sizes, strict=True):
            table = sql_tables.table(self.dice, f"{name}{self.seed}", size, self.is_extreme)
            self.tables.append(table)
            self.reference.create(table)
            for copy in (table, twin_of(table)):
                rest.create(copy, types)
                self.callback(self.drop, copy)
            # Writes fill half of the indexes, and builds fill the others.
            for index in indexes[::2]:
                rest.create_index(twin_of(table), index)
            self.write(table, list(table.rows))
            for index in indexes[1::2]:
                rest.create_index(twin_of(table), index)
        for table in self.tables:
            rest.wait_for_indexes(twin_of(table))

    def drop(self, table: Table) -> None:
        self.rest().drop(table)

    def write(self, table: Table, keys: list[str]) -> None:
        self.reference.write(table, keys)
        for copy in (table, twin_of(table)):
            self.rest().write(copy, keys)

    def generate(self, part: str) -> Tree:
        self.binds = self.dice.random() < (0.6 if part == "lookups" else 0.2)
        self.is_binary = part != "relational" and self.dice.random() < 0.15
        self.forces_twins = not self.forces_twins
        if part == "relational":
            return Queries(self.dice, self.is_extreme, self.tables).statement()
        if part == "lookups":
            lookups = functools.partial(Lookups, self.dice, self.is_extreme, self.tables[0])
            if self.dice.random() < 0.2:
                self.write(self.tables[0], sorted({lookups().write() for _ in range(3)}))
            return lookups().statement(self.dice.choice(self.indexes))
        query = Typed(self.dice, self.tables[-1].name if part == "columns" else None).statement()
        if "row(" in query.sql() and "untyped" in query.forms():
            # A binary record has the types of its fields, where Breccia reports unknown as text.
            self.is_binary = False
        if self.state_of(query):
            # Of several errors, either may be reported, so only the innermost one is compared.
            return next(filter(self.state_of, parts_of(query)), query)
        return query

    def request(self, query: Tree) -> Request:
        return request_of(query, self.binds, self.is_binary)

    def state_of(self, query: Tree) -> str | None:
        """Returns the SQLSTATE with which a query fails in PostgreSQL."""
        answer = self.reference.answer(self.request(query))
        return answer.state if isinstance(answer, Error) else None

    def check(self, query: Tree) -> Check | None:
        """Runs a query on each of its routes, unless it is invalid in this round."""
        if self.reads_omitted(query):
            return None
        expected = self.reference.answer(self.request(query))
        is_typed = query.kind.startswith("expression")
        if isinstance(expected, Error) and not is_typed and expected.state[:2] != DATA_EXCEPTION:
            return None
        checks = []
        for route, (session, variant) in self.routes(query).items():
            request = self.request(variant)
            found = session.answer(request)
            verdict = judge(query, found, expected, self.is_binary)
            check = Check(verdict, request, found, expected)
            if verdict.outcome is Outcome.DIFFERENT and (rule := self.confirmed_rule(query, check)):
                check = check._replace(verdict=Verdict(Outcome.TOLERATED, rule))
            if check.verdict.outcome in (Outcome.DIFFERENT, Outcome.REJECTED):
                return check._replace(verdict=verdict._replace(cause=verdict.cause + route))
            checks.append(check)
        return self.rest_difference(query, checks[0]) or max(
            checks, key=lambda it: it.verdict.outcome is Outcome.TOLERATED
        )

    def rest_difference(self, query: Tree, on_port: Check) -> Check | None:
        """Compares REST with the port, and reuses the port's answer if its request was the same."""
        if not self.server.http:
            return None
        request = request_of(query, self.binds, is_binary=False)
        if (found := self.rest().answer(request)) is None:
            request = request_of(query, binds=False, is_binary=False)
            found = self.rest().answer(request)
            assert found is not None
        is_same = self.zone == "UTC" and request == on_port.request
        expected = as_in_rest(on_port.found if is_same else self.utc.answer(request))
        if isinstance(expected, Error) and expected.state == INDETERMINATE_DATATYPE:
            # REST reads a string whose type cannot be inferred as a literal.
            expected = as_in_rest(self.utc.answer(request_of(query, binds=False, is_binary=False)))
        verdict = self.judge_text(query, found, expected)
        self.report.counts[f"runs{THROUGH_REST}"] += 1
        self.report.counts[f"runs{THROUGH_REST} with parameters"] += bool(request.parameters)
        if verdict.outcome is Outcome.EQUAL:
            return None
        check = Check(verdict, request, found, expected)
        # These rules cover what can differ between two runs on the same port.
        is_unstable = isinstance(found, Error) and self.confirmed_rule(query, check)
        if verdict.cause in ("equal-numbers", "summation-order") or is_unstable:
            return None
        return check._replace(verdict=Verdict(Outcome.DIFFERENT, verdict.cause + THROUGH_REST))

    def judge_text(self, query: Tree, found: Answer, expected: Answer) -> Verdict:
        return judge(query, found, expected, is_binary=False)

    def routes(self, query: Tree) -> dict[str, tuple[Session, Tree]]:
        """Returns the runs of a query. The slower engine takes turns on the tables and their twins."""
        if query.kind == "expression":
            return {"": (self.breccia, query)}
        variants = {"": query}
        if re.search(r" (where|order by|join) |(min|max)\(", query.sql()):
            variants[" with indexes"] = on_twins(query)
        forced = list(variants)[-1 if self.forces_twins else 0]
        return {
            executor + name: (session, variant)
            for executor, session in self.executors.items()
            for name, variant in variants.items()
            if session is self.breccia or name == forced
        }

    def reads_omitted(self, query: Tree) -> bool:
        words = re.findall(r"select \*|\w+", query.sql())
        reads_tables = query.kind != "expression"
        return (
            bool(self.omitted)
            and reads_tables
            and not {"select *", *self.omitted}.isdisjoint(words)
        )

    def confirmed_rule(self, query: Tree, check: Check) -> str | None:
        """Returns the rule for a difference if PostgreSQL can also give Breccia's answer."""
        found = check.found
        if isinstance(found, Result):
            if check.verdict.cause != "column modifiers":
                return None
            declared = self.reference.declared_modifiers(self.request(query))
            return (
                "declared-modifier" if declared == [it.modifier for it in found.columns] else None
            )
        if found.state[:2] != DATA_EXCEPTION:
            return None
        if isinstance(check.expected, Error) and found.state in self.states_by_row(query):
            return "first-failing-row"
        if any(map(CONDITIONAL.search, query.forms())):
            return None
        for part in parts_of(query):
            if found.state in (self.state_of(part), *self.states_by_row(part)):
                return "evaluation-order"
        return None

    def states_by_row(self, query: Tree) -> set[str | None]:
        """Returns PostgreSQL's SQLSTATEs for a typed query over each single row of its table."""
        if query.kind != "expression over columns":
            return set()
        table = query.children[-1]
        texts = (
            f"(select * from {table.text} where id = {row['id']} offset 0)"
            for row in self.tables[-1].rows.values()
        )
        return {self.state_of(query.substitute(table, Tree("table", it))) for it in texts}

    def compare(self, part: str, query: Tree) -> bool:
        """Records the verdict on a query. Returns false if there is none."""
        counts = self.report.counts
        if self.options.skip and re.search(self.options.skip, self.request(query).sql):
            counts["not compared: skipped"] += 1
            return False
        if not (check := self.check(query)):
            counts["not compared: another dialect, or an omitted column"] += 1
            return False
        expected = check.expected
        result = (
            "an error" if isinstance(expected, Error) else "rows" if expected.rows else "no rows"
        )
        counts.update(
            ["compared", f"on {self.server.name}", f"in the part {part}", f"expecting {result}"]
        )
        counts["with parameters"] += bool(check.request.parameters)
        counts["with binary results"] += self.is_binary
        if self.explains(part) and isinstance(check.found, Result):
            self.count_plan(query, check.request)
            if part == "lookups":
                plan = self.breccia.plan(self.request(on_twins(query)))
                counts[USED_INDEX] += plan is not None and plan.uses_index
        match check.verdict:
            case Verdict(Outcome.TOLERATED, rule):
                self.report.rules[rule] += 1
            case Verdict(Outcome.REJECTED, message):
                self.report.rejections.setdefault(message, []).append(check.request.sql)
            case Verdict(Outcome.DIFFERENT):
                self.classify(part, query, check)
        return True

    def explains(self, part: str) -> bool:
        return part != "constants"

    def count_plan(self, query: Tree, request: Request) -> None:
        plan = self.plan(query, request)
        self.report.counts[EXPLAINED] += 1
        self.report.counts[ROW_EXECUTOR] += plan is not None and plan.executor == "rows"

    def plan(self, query: Tree, request: Request) -> Plan | None:
        return self.breccia.plan(request)

    def classify(self, part: str, query: Tree, check: Check) -> None:
        """Counts a difference under a finding whose forms it has, or shows it as a new one."""
        findings = self.report.findings
        symptom = check.verdict.cause
        known = next(
            (it for it in findings if it.symptom == symptom and it.forms <= query.forms()), None
        )
        if not known:
            fails = functools.partial(self.has_verdict, check.verdict)
            query = shrink(next(filter(fails, parts_of(query)), query), fails)
            known = Finding(
                symptom, frozenset() if isinstance(check.found, Error) else query.forms()
            )
        if known not in findings and len(findings) < self.options.limit:
            print(
                f"\n#{len(findings) + 1} {symptom} (seed {self.seed}, {part}, {self.server.name}, {self.zone})"
            )
            self.show(query, self.check(query) or check)
        findings[known] += 1

    def has_verdict(self, verdict: Verdict, query: Tree) -> bool:
        check = self.check(query)
        return check is not None and check.verdict == verdict

    def show(self, query: Tree, check: Check) -> None:
        print(f"  {check.request.sql}", *map(tuple, check.request.parameters))
        self.show_tables(query)
        is_rest = check.verdict.cause.endswith(THROUGH_REST)
        ours, theirs = ("REST:", "the port:") if is_rest else ("Breccia:", "PostgreSQL:")
        print(f"  {ours:11} {summary(check.found, check.expected)[:600]}")
        print(f"  {theirs:11} {summary(check.expected, check.found)[:600]}", flush=True)

    def show_tables(self, query: Tree) -> None:
        names = [it for it in ["_key", *sql_tables.COLUMNS] if re.search(rf"\b{it}\b", query.sql())]
        for table in (it for it in self.tables if it.name in query.sql()):
            rows = [[row.get(it, key) for it in names] for key, row in table.rows.items()]
            print(
                f"  {table.name}({', '.join(names)}), {len(rows)} rows: {rows[: 2 * ROWS_SHOWN]}"[
                    :800
                ]
            )


def summary(answer: Answer, other: Answer) -> str:
    """Describes an answer, and prefers the parts that the other answer lacks."""
    if isinstance(answer, Error):
        return f"{answer.state} {answer.message}"
    rows = answer.rows
    if isinstance(other, Result):
        if answer.columns != other.columns:
            return str(list(map(tuple, answer.columns)))
        rows = list(Counter(rows) - Counter(other.rows)) or rows
    return f"{len(answer.rows)} rows: {rows[:ROWS_SHOWN]}"


def server_of(text: str) -> Server:
    name, addresses = text.split("=", 1)
    postgres, _, http = addresses.partition(",")
    return Server(name, f"postgresql://postgres@{postgres}/postgres", http)


def parse_options(about: str) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=about)
    parser.add_argument(
        "servers", nargs="+", type=server_of, metavar="NAME=POSTGRES_ADDRESS[,HTTP_ADDRESS]"
    )
    parser.add_argument("--reference", metavar="URL", help="default: start one from $POSTGRES_BIN")
    parser.add_argument("--seed", type=int, required=True, help="the seed of the first round")
    parser.add_argument("--queries", type=int, default=20_000, help="rounded up to whole rounds")
    parser.add_argument("--parts", nargs="+", choices=list(PARTS), default=list(PARTS))
    parser.add_argument("--limit", type=int, default=20, help="stop after this many findings")
    parser.add_argument("--skip", help="omit the queries that match this regular expression")
    return parser.parse_args()


def main(about: str, kind: type[Round]) -> None:
    try:
        run_rounds(parse_options(about), kind)
    except Failure as failure:
        sys.exit(f"sql-compare: {failure}")


def run_rounds(options: argparse.Namespace, kind: type[Round]) -> None:
    report = Report()
    for name in os.environ.keys() - postgres_server.ENVIRONMENT.keys():
        del os.environ[name]
    with contextlib.ExitStack() as stack:
        options.reference = options.reference or stack.enter_context(postgres_server.reference())
        stack.callback(report.show)
        seed = options.seed
        while report.counts["compared"] < options.queries and len(report.findings) < options.limit:
            with kind(seed, options, report) as current:
                current.run()
            seed += 1
    report.exit()


if __name__ == "__main__":
    main(__doc__, Round)
