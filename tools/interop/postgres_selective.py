"""Runs seeded selective statements on both of Breccia's executors, and in PostgreSQL 18.

It is postgres_compare.py with another generator. A round has four tables, and alternates between
statements outside a transaction and blocks that read their own writes. Each write is first compared
and undone, and may then be kept. tools/compare/sql.sh starts suitable nodes.
"""

import argparse
import contextlib
import json
from collections.abc import Callable, Iterator
from functools import partial

import postgres_selective_tables
import sql_tables
from failures import require
from postgres_compare import ATTEMPTS_MAX, Check, Report, Round, main
from postgres_selective_statements import WRITES, Statements
from postgres_selective_tables import ROWS_MAX, Table
from postgres_session import Answer, Error, Plan, Request, Result, Session
from postgres_verdict import Outcome, Verdict, judge
from sql_tree import Tree

ROUND_STATEMENTS = 500
SERIES_STATEMENTS = 12
DRAWS_MAX = 3
# Joins on repeated values can multiply the rows. Such a statement is not compared.
RESULT_ROWS_MAX = 2 * ROWS_MAX
REFERENCE_MILLISECONDS_MAX = 100
# A write that changes more rows is not kept, so that the tables retain their shape.
KEPT_ROWS_MAX = 20
# The errors that do not depend on the order of evaluation: null and unique violations.
COMPARED_STATES = ("23502", "23505")


class SelectiveRound(Round):
    def __init__(self, seed: int, options: argparse.Namespace, report: Report) -> None:
        super().__init__(seed, options, report)
        self.keyed = postgres_selective_tables.tables(self.dice, seed)
        self.statements = Statements(self.dice, self.keyed)
        self.sessions = [self.reference, self.breccia, self.analytical]
        # The writes of the open block, or None outside a block.
        self.block: list[Request] | None = None
        self.latest: Check | None = None

    def run(self) -> None:
        for table in self.keyed:
            self.create(table)
        self.reference.connection.execute(f"set statement_timeout = {REFERENCE_MILLISECONDS_MAX}")
        counts = self.report.counts
        end = min(counts["compared"] + ROUND_STATEMENTS, self.options.queries)
        for _ in range(ATTEMPTS_MAX):
            if counts["compared"] >= end or len(self.report.findings) >= self.options.limit:
                return
            self.statements.refocus()
            with self.transaction() if self.dice.random() < 0.3 else contextlib.nullcontext():
                for number in range(SERIES_STATEMENTS):
                    if not self.compare_next(self.block is not None and number < 4):
                        # The tables may differ now.
                        return
        require(False, "too few statements could be compared")

    def create(self, table: Table) -> None:
        self.load(self.reference, table)
        self.reference.connection.execute(f"analyze {table.name}")
        self.callback(self.drop, sql_tables.Table(table.name, "", "", {}))
        if table.is_typed:
            self.load(self.breccia, table)
            return
        rest = self.rest()
        untyped = sql_tables.Table(table.name, "plain", self.dice.choice(["key", "before:/"]), {})
        rest.create(untyped, table.declared())
        for index in table.indexes:
            rest.create_index(untyped, index)
        lines = (json.dumps({"key": it["_key"], "value": table.document(it)}) for it in table.rows)
        rest.change("POST", f"/v1/tables/{table.name}/import", "\n".join(lines))
        rest.wait_for_indexes(untyped)

    def load(self, session: Session, table: Table) -> None:
        for statement in table.definitions(session is self.reference):
            session.connection.execute(statement)
        with session.connection.cursor().copy(f"copy {table.name} from stdin") as copy:
            for row in table.rows:
                copy.write_row(list(row.values()))

    @contextlib.contextmanager
    def transaction(self) -> Iterator[None]:
        """Opens a block in each session. Breccia's blocks lock nothing, so both can write."""
        for session in self.sessions:
            session.connection.execute("begin")
        self.block = []
        yield
        self.block = None
        committing = [self.reference, self.dice.choice(self.sessions[1:])]
        commits = self.dice.random() < 0.3
        for session in self.sessions:
            session.connection.execute(
                "commit" if commits and session in committing else "rollback"
            )

    def compare_next(self, prefers_writes: bool) -> bool:
        """Compares a statement and its repetitions. Returns false if a kept write has differed."""
        self.binds = self.dice.random() < 0.4
        self.is_binary = self.dice.random() < 0.1
        statement = self.productive(lambda: self.statements.statement(prefers_writes))
        if not self.compare(statement.kind, statement):
            return True
        self.report.counts["in a block that has written"] += bool(self.block)
        if statement.kind in WRITES:
            return self.keep(statement)
        while self.dice.random() < 0.3:
            statement = self.productive(partial(self.statements.with_other_literals, statement))
            self.report.counts["repeated with other literals"] += self.compare(
                statement.kind, statement
            )
        return True

    def productive(self, generate: Callable[[], Tree]) -> Tree:
        """Returns the first of a few statements that finds rows, or else the last."""
        for _ in range(DRAWS_MAX):
            statement = generate()
            answer = self.answer(self.reference, statement)
            if isinstance(answer, Error) or answer.tag.split()[-1] != "0":
                break
        return statement

    def keep(self, write: Tree) -> bool:
        """Runs a write for good, if its trial has succeeded everywhere."""
        trial = self.latest
        if (
            not trial
            or trial.verdict.outcome is not Outcome.EQUAL
            or isinstance(trial.expected, Error)
        ):
            return True
        if not 0 < int(trial.expected.tag.split()[-1]) <= KEPT_ROWS_MAX:
            return True
        request = trial.request
        expected = self.reference.answer(request)
        sessions = self.sessions[1:]
        for session in [self.dice.choice(sessions)] if self.block is None else sessions:
            found = session.answer(request)
            verdict = self.judge(write, found, expected)
            if verdict.outcome is not Outcome.EQUAL:
                verdict = Verdict(Outcome.DIFFERENT, f"{verdict.cause}, in a write that is kept")
                self.classify(write.kind, write, Check(verdict, request, found, expected))
                return False
        if self.block is not None:
            self.block.append(request)
        self.report.counts["writes that were kept"] += 1
        return True

    @contextlib.contextmanager
    def undone(self, session: Session, statement: Tree) -> Iterator[None]:
        """Undoes a write, and keeps an error from ending the open block."""
        if self.block is None and statement.kind not in WRITES:
            yield
            return
        session.connection.execute("begin" if self.block is None else "savepoint trial")
        yield
        undo = "rollback" if self.block is None else "rollback to trial; release trial"
        session.connection.execute(undo)

    def answer(self, session: Session, statement: Tree) -> Answer:
        with self.undone(session, statement):
            return session.answer(self.request(statement))

    def plan(self, query: Tree, request: Request) -> Plan | None:
        with self.undone(self.breccia, query):
            return self.breccia.plan(request)

    def explains(self, part: str) -> bool:
        return part not in WRITES

    def check(self, query: Tree) -> Check | None:
        self.latest = None
        expected = self.answer(self.reference, query)
        if isinstance(expected, Error) and expected.state not in COMPARED_STATES:
            return None
        if isinstance(expected, Result) and len(expected.rows) > RESULT_ROWS_MAX:
            return None
        checks = []
        for route, session in self.executors.items():
            found = self.answer(session, query)
            verdict = self.judge(query, found, expected)
            self.latest = Check(verdict, self.request(query), found, expected)
            if verdict.outcome in (Outcome.DIFFERENT, Outcome.REJECTED):
                return self.latest._replace(verdict=verdict._replace(cause=verdict.cause + route))
            checks.append(self.latest)
        if self.block is None and query.kind not in WRITES:
            return self.rest_difference(query, checks[0]) or self.latest
        return self.latest

    def judge_text(self, query: Tree, found: Answer, expected: Answer) -> Verdict:
        return super().judge_text(ordering_part(query), found, expected)

    def judge(self, statement: Tree, found: Answer, expected: Answer) -> Verdict:
        verdict = judge(ordering_part(statement), found, expected, self.is_binary)
        tags = {it.tag for it in (found, expected) if isinstance(it, Result)}
        if verdict.outcome is Outcome.EQUAL and len(tags) > 1:
            return Verdict(Outcome.DIFFERENT, "count")
        return verdict

    def show_tables(self, query: Tree) -> None:
        for table in (it for it in self.keyed if it.name in query.sql()):
            kind = "typed" if table.is_typed else "untyped"
            print(f"  {kind}, {len(table.rows)} rows:", "; ".join(table.definitions(False)))
        for write in self.block or []:
            print(f"  earlier in the block: {write.sql}", *map(tuple, write.parameters))


def ordering_part(statement: Tree) -> Tree:
    """The order of a nested query is that of its last part."""
    while statement.kind in ("subquery first", "with"):
        statement = statement.children[-1]
    return statement


if __name__ == "__main__":
    main(__doc__, SelectiveRound)
