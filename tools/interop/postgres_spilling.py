"""Runs seeded sorts, groups and joins that spill to disk, in Breccia and in PostgreSQL 18.

It is postgres_compare.py with one large table in each round. The nodes must have `--memory 64MiB`.
tools/compare/sql.sh starts such nodes.
"""

import itertools

import sql_tables
from failures import require
from postgres_compare import ATTEMPTS_MAX, Round, main
from postgres_session import Request, Session
from sql_queries import Queries
from sql_tree import Tree

OPERATORS = ["sort", "group", "join"]
ROUND_QUERIES = 15


class SpillingRound(Round):
    operator = ""

    def run(self) -> None:
        table = sql_tables.table(
            self.dice, f"large{self.seed}", sql_tables.SPILLING_ROWS, self.is_extreme
        )
        self.tables, self.omitted = [table], set()
        self.reference.create(table)
        self.reference.write(table, list(table.rows))
        self.rest().create(table)
        self.callback(self.drop, table)
        self.rest().write(table, list(table.rows))
        counts = self.report.counts
        count = max(len(OPERATORS), min(ROUND_QUERIES, self.options.queries - counts["compared"]))
        for operator in itertools.islice(itertools.cycle(OPERATORS), count):
            self.operator = operator
            queries = (
                Queries(self.dice, self.is_extreme, self.tables).spilling(operator)
                for _ in range(ATTEMPTS_MAX)
            )
            require(any(self.compare(operator, it) for it in queries), "no query was compared")
        for operator in OPERATORS:
            advice = "start the nodes with --memory 64MiB"
            require(counts[f"spilled in a {operator}"], f"no {operator} has spilled: {advice}")

    def routes(self, query: Tree) -> dict[str, tuple[Session, Tree]]:
        return {"": (self.breccia, query)}

    def count_plan(self, query: Tree, request: Request) -> None:
        plan = self.breccia.plan(request)
        self.report.counts[f"spilled in a {self.operator}"] += bool(plan and plan.spilled_bytes)


if __name__ == "__main__":
    main(__doc__, SpillingRound)
