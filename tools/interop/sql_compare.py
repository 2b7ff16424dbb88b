"""Runs seeded random queries in Breccia and in DuckDB, and shrinks those whose answers differ.

Each round has new tables, and the rounds take turns on the servers. The nodes must have
`--memory 64MiB`, so that small tables spill. tools/compare/sql.sh starts such nodes.

A table can have a twin with the same rows and random indexes. A query then runs on both, and each
run that takes the short path is repeated on the full path.
"""

import argparse
import functools
import re
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

import sql_tables
from sql_dialect import (
    Verdict,
    for_duckdb,
    is_reference,
    judge,
    with_common_case_type,
    with_float_default,
    with_scale,
)
from sql_engines import Answer, Breccia, DuckDb, Result
from sql_features import Features, FeatureTables
from sql_lookups import Index, Lookups, on_twins, random_indexes, twin_of
from sql_queries import Queries
from sql_samples import biased_samples
from sql_tables import COLUMNS, SPILLING_ROWS, Table
from sql_tree import Tree, shrink

# The state of the cached columns for each query of a round.
STATES = ["cold"] * 10 + ["cached"] * 30 + ["changed"] * 10
# The share of `sql_features` among the queries over ordinary values.
FEATURE_SHARE = 0.3
OPERATORS = ["sort", "group", "join"]
# Enough rows for several pages of a result, and for several blocks in each shard's cache.
LONG_TABLE_ROWS = 1_100
QUERIES_PER_SPILLING_QUERY = 300
SPILLING_ROUND_QUERIES = 15
LOOKUP_ROUND_QUERIES = 100
# In the largest table, a shard can find too many entries and scan instead.
LOOKUP_TABLE_ROWS = [30] * 6 + [400] * 10 + [LONG_TABLE_ROWS] * 3 + [10_000]
# One in this many queries over twins is also explained, to see whether shards use an index.
EXPLAIN_EVERY = 5
USED_INDEX = "explained, and used an index"
SHORT_BY_KEY = "on the short path by key"
SHORT_BY_INDEX = "on the short path by index"
ROWS_SHOWN = 6
MANUAL = Path(__file__).parents[2] / "docs/internals/compatibility.md"


@dataclass
class Report:
    counts: Counter[str] = field(default_factory=Counter)
    rules: Counter[str] = field(default_factory=Counter)
    # The differences, by their symptom and the forms of their smallest query.
    classes: Counter[tuple[str, frozenset[str]]] = field(default_factory=Counter)

    def show(self) -> None:
        for title, counts in (("queries", self.counts), ("differences of dialect", self.rules)):
            print(f"\n{title}:", *(f"{n:7} {name}" for name, n in sorted(counts.items())), sep="\n")
        print(f"\n{self.counts['compared']} queries, {self.classes.total()} differences")
        for number, ((symptom, _), count) in enumerate(self.classes.items(), 1):
            print(f"{count:7} like #{number}, {symptom}")


@dataclass(frozen=True)
class Route:
    """One of the ways in which Breccia answers a query."""

    has_indexes: bool
    is_short: bool

    def describe(self, symptom: str) -> str:
        indexes = " with indexes" if self.has_indexes else ""
        return symptom + indexes + (" on the short path" if self.is_short else "")


class Round:
    """Tables that both databases have, and the comparison of queries over them."""

    def __init__(self, seed: int, options: argparse.Namespace, report: Report) -> None:
        self.seed, self.options, self.report = seed, options, report
        self.dice = Random(seed)
        self.server, address = options.servers[seed % len(options.servers)].split("=")
        self.breccia, self.duckdb = Breccia(address), DuckDb()
        self.is_extreme = self.dice.random() < 0.35
        self.binds = self.dice.random() < 0.2
        self.tables: list[Table] = []
        self.state = "cached"
        # The indexes of each table's twin, if the round has twins.
        self.indexes: dict[str, list[Index]] = {}
        # The routes of the last query that was checked.
        self.routes: list[Route] = []

    def create(self, sizes: list[int]) -> None:
        for name, size in zip("tuv", sizes, strict=False):
            table = sql_tables.table(self.dice, name, size, self.is_extreme)
            self.tables.append(table)
            self.breccia.create(table)
            self.write(table, list(table.rows))

    def create_twins(self) -> None:
        """Creates some indexes before the rows, and leaves the others to be built."""
        dice = Random(f"indexes {self.seed}")
        for table in self.tables:
            twin = twin_of(table)
            indexes = self.indexes[table.name] = random_indexes(dice)
            self.breccia.create(twin)
            for index in indexes[::2]:
                self.breccia.create_index(twin, index)
            self.breccia.write(twin, list(twin.rows))
            for index in indexes[1::2]:
                self.breccia.create_index(twin, index)

    def write(self, table: Table, keys: list[str]) -> None:
        self.breccia.write(table, keys)
        if self.indexes:
            self.breccia.write(twin_of(table), keys)
        self.duckdb.write(table)

    def drop(self) -> None:
        for table in self.tables:
            self.breccia.drop(table)
            if self.indexes:
                self.breccia.drop(twin_of(table))

    def queries(self) -> Queries:
        return Queries(self.dice, self.is_extreme, self.tables)

    def run(self) -> None:
        first = LONG_TABLE_ROWS if self.dice.random() < 0.08 else 30
        self.create([first, self.dice.choice([0, 1, 4, 7, 7, 7]), 10])
        if self.options.twins:
            self.create_twins()
        features = FeatureTables(self.dice, self.breccia, self.duckdb)
        for state in STATES:
            if state == "changed":
                self.change_rows()
            elif self.state == "cold" and state == "cached":
                self.cache_columns()
            self.state = state
            if not self.is_extreme and self.dice.random() < FEATURE_SHARE:
                self.compare_feature(features)
            else:
                while not self.compare(self.queries().statement()):
                    pass
        features.drop()
        self.drop()

    def compare_feature(self, tables: FeatureTables) -> None:
        while not self.compare(query := Features(self.dice, False, self.tables).feature(tables)):
            pass
        self.report.counts[f"with {query.kind}"] += 1

    def run_lookups(self, count: int) -> None:
        self.state = "changing"
        self.binds = self.dice.random() < 0.5
        self.create([self.dice.choice(LOOKUP_TABLE_ROWS)])
        self.create_twins()
        table = self.tables[0]
        indexes = self.indexes[table.name]
        lookups = functools.partial(Lookups, self.dice, self.is_extreme, table)
        for number in range(count):
            # The first queries race with the builds.
            if number == count // 20:
                self.breccia.wait_for_indexes(twin_of(table))
            if self.dice.random() < 0.25:
                keys = {lookups().write() for _ in range(self.dice.choice([1, 3, 20]))}
                self.write(table, sorted(keys))
            while not self.compare(query := lookups().statement(self.dice.choice(indexes))):
                pass
            self.report.counts[f"of the kind {query.kind}"] += 1
        self.drop()

    def run_spilling(self, count: int) -> None:
        self.state = "large"
        self.create([SPILLING_ROWS])
        for operator in (OPERATORS * count)[:count]:
            while not self.compare(query := self.queries().spilling(operator)):
                pass
            self.report.counts[f"spilled in a {operator}"] += self.breccia.spills(query.sql())
        self.drop()

    def cache_columns(self) -> None:
        """Reads every column twice, because the second use compresses it."""
        counts = ", ".join(f"max({name})" for name in ["_key", *COLUMNS])
        for table in self.tables * 2:
            answer = self.breccia.answer(f"select {counts} from {table.name}")
            assert isinstance(answer, Result), answer

    def change_rows(self) -> None:
        """Deletes one row, and gives its values to another."""
        table = self.tables[0]
        deleted, updated = self.dice.sample(list(table.rows), 2)
        table.rows[updated] = table.rows.pop(deleted)
        self.write(table, [deleted, updated])

    def tables_of(self, query: Tree) -> Iterator[Table]:
        names = {part.text for part in query.walk() if part.kind == "table"}
        return (table for table in self.tables if table.name in names)

    def request(self, query: Tree) -> tuple[str, list[object]]:
        return query.with_parameters() if self.binds else (query.sql(), [])

    def check(self, query: Tree) -> tuple[Verdict, Answer, Answer] | None:
        """Returns the verdict with Breccia's and DuckDB's answers, if DuckDB has one."""
        expected = self.duckdb.answer(query.sql(for_duckdb))
        if not is_reference(expected):
            return None
        if self.state == "cold":
            for table in self.tables_of(query):
                self.breccia.write(table, list(table.rows))
        answers = dict(self.answers(query))
        self.routes = list(answers)
        # A difference is attributed to the plainest route that has it.
        for route in sorted(answers, key=lambda it: (it.has_indexes, it.is_short)):
            verdict, found, reference = self.assess(query, answers[route], expected)
            if verdict.symptom:
                verdict.symptom = route.describe(verdict.symptom)
                break
        return verdict, found, reference

    def answers(self, query: Tree) -> Iterator[tuple[Route, Answer]]:
        has_twins = self.indexes and any(self.tables_of(query))
        for has_indexes in [False, True] if has_twins else [False]:
            sql, parameters = self.request(on_twins(query) if has_indexes else query)
            found = self.breccia.answer(sql, parameters)
            if self.breccia.was_short:
                yield Route(has_indexes, is_short=True), found
                found = self.breccia.answer(f"{sql} /* no_short_path */", parameters)
                assert not self.breccia.was_short, sql
            yield Route(has_indexes, is_short=False), found

    def assess(
        self, query: Tree, found: Answer, expected: Answer
    ) -> tuple[Verdict, Answer, Answer]:
        verdict = judge(query, found, expected)
        if verdict.symptom and isinstance(found, Result):
            for rule, other in self.second_opinions(query):
                if not judge(query, found, other).symptom:
                    return Verdict(rules={rule}), found, other
        return verdict, found, expected

    def second_opinions(self, query: Tree) -> Iterator[tuple[str, Answer]]:
        """Yields DuckDB's answers under the rules that rarely matter."""
        spell = functools.partial(with_scale, 6 if self.is_extreme else 12)
        yield "decimal-scale", self.duckdb.answer(query.sql(spell))
        yield "case-type", self.duckdb.answer(query.sql(with_common_case_type))
        yield "lag-scale", self.duckdb.answer(query.sql(with_float_default))
        yield "duckdb-optimizer", self.duckdb.unoptimized_answer(query.sql(for_duckdb))

    def compare(self, query: Tree) -> bool:
        """Records the verdict on a query. Returns false if there is none."""
        counts, (sql, parameters) = self.report.counts, self.request(query)
        if self.options.skip and re.search(self.options.skip, sql):
            counts["not compared: skipped"] += 1
            return False
        if not (checked := self.check(query)):
            counts["not compared: DuckDB cannot answer"] += 1
            return False
        verdict, found, _ = checked
        outcome = "an error" if isinstance(found, str) else "rows" if found.rows else "no rows"
        counts.update(["compared", f"on {self.server}", f"over {self.state} tables"])
        counts[f"returned {outcome}"] += 1
        counts["with parameters"] += bool(parameters)
        self.count_routes(query)
        if verdict.symptom:
            self.classify(query, verdict.symptom)
        else:
            self.report.rules.update(verdict.rules)
        return True

    def count_routes(self, query: Tree) -> None:
        counts = self.report.counts
        if Route(has_indexes=False, is_short=True) in self.routes:
            counts[SHORT_BY_KEY] += 1
        elif Route(has_indexes=True, is_short=True) in self.routes:
            counts[SHORT_BY_INDEX] += 1
        if any(route.has_indexes for route in self.routes):
            counts["also over indexed twins"] += 1
            if counts["also over indexed twins"] % EXPLAIN_EVERY == 0:
                counts["explained"] += 1
                counts[USED_INDEX] += self.breccia.uses_index(*self.request(on_twins(query)))

    def classify(self, query: Tree, symptom: str) -> None:
        """Counts a difference in a class whose forms it has, or shows it as a new class."""
        classes, forms = self.report.classes, query.forms()
        known = next((it for it in classes if it[0] == symptom and it[1] <= forms), None)
        if not known:
            query = shrink(query, lambda candidate: self.fails(candidate, symptom))
            known = (symptom, frozenset() if symptom.startswith("error") else query.forms())
        if known not in classes:
            print(
                f"\n#{len(classes) + 1} {symptom} (seed {self.seed}, {self.server}, {self.state})"
            )
            self.show(query, symptom)
        classes[known] += 1

    def fails(self, query: Tree, symptom: str) -> bool:
        checked = self.check(query)
        return checked is not None and checked[0].symptom == symptom

    def show(self, query: Tree, symptom: str) -> None:
        sql, parameters = self.request(query)
        print(f"  {sql}", *parameters)
        originals = [(table, table.rows) for table in self.tables_of(query)]
        columns = [it for it in ["_key", *COLUMNS] if re.search(rf"\b{it}\b", query.sql())]
        for table, _ in originals:
            if self.state != "large":
                self.shrink_rows(table, query, symptom)
            rows = [[row.get(it, key) for it in columns] for key, row in table.rows.items()]
            print(f"  {table.name}({', '.join(columns)}), {len(rows)} rows: {rows[:ROWS_SHOWN]}")
            if self.indexes:
                print("  indexes of its twin:", *map(",".join, self.indexes[table.name]))
        if checked := self.check(query):
            _, found, expected = checked
            print(f"  Breccia: {summary(found, expected)}")
            print(f"  DuckDB:  {summary(expected, found)}", flush=True)
        for table, original in originals:
            self.replace_rows(table, original)
        self.cache_columns()

    def shrink_rows(self, table: Table, query: Tree, symptom: str) -> None:
        """Deletes ever shorter runs of rows, as long as the query still fails."""
        step = len(table.rows)
        while step and len(table.rows) <= 16 * step:
            keys = list(table.rows)
            for at in range(0, len(keys), step):
                before, deleted = table.rows, set(keys[at : at + step])
                self.replace_rows(table, {key: before[key] for key in before if key not in deleted})
                if not self.fails(query, symptom):
                    self.replace_rows(table, before)
            step //= 2

    def replace_rows(self, table: Table, rows: dict[str, sql_tables.Record]) -> None:
        changed, table.rows = sorted(table.rows.keys() ^ rows.keys()), rows
        self.write(table, changed)


def summary(answer: Answer, other: Answer) -> str:
    """Describes an answer. Of a long result, it prefers the rows that the other answer lacks."""
    if isinstance(answer, str):
        return answer[:400]
    rows = answer.rows
    if len(rows) > ROWS_SHOWN and isinstance(other, Result):
        rows = list(Counter(rows) - Counter(other.rows)) or rows
    return f"{len(answer.rows)} rows: {rows[:ROWS_SHOWN]}"


def run_rounds(options: argparse.Namespace, report: Report) -> None:
    for bias in biased_samples(Breccia(options.servers[-1].split("=")[1])):
        print(f"\n#{len(report.classes) + 1} {bias}")
        report.classes["biased sample", frozenset([bias])] += 1
    spilling = max(len(OPERATORS), options.queries // QUERIES_PER_SPILLING_QUERY)
    for seed, left in enumerate(range(spilling, 0, -SPILLING_ROUND_QUERIES), options.seed):
        Round(seed, options, report).run_spilling(min(left, SPILLING_ROUND_QUERIES))
    for seed in range(options.seed, options.seed + options.queries // len(STATES)):
        if len(report.classes) < options.limit:
            Round(seed, options, report).run()


def run_lookup_rounds(options: argparse.Namespace, report: Report) -> None:
    for seed, left in enumerate(range(options.lookups, 0, -LOOKUP_ROUND_QUERIES), options.seed):
        if len(report.classes) < options.limit:
            Round(seed, options, report).run_lookups(min(left, LOOKUP_ROUND_QUERIES))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("servers", nargs="+", metavar="NAME=ADDRESS")
    parser.add_argument("--seed", type=int, required=True, help="the seed of the first round")
    parser.add_argument("--queries", type=int, required=True, help="besides those that spill")
    parser.add_argument("--twins", action="store_true", help="repeat those queries with indexes")
    parser.add_argument("--lookups", type=int, default=0, help="further queries that suit indexes")
    parser.add_argument("--limit", type=int, default=20, help="stop after this many classes")
    parser.add_argument("--skip", help="omit the queries that match this regular expression")
    options, report = parser.parse_args(), Report()
    try:
        run_lookup_rounds(options, report)
        if options.queries:
            run_rounds(options, report)
    finally:
        report.show()
    if unlisted := [it for it in report.rules if f"| `{it}` |" not in MANUAL.read_text()]:
        sys.exit(f"{MANUAL} does not list {unlisted}")
    unused = [it for it in (USED_INDEX, SHORT_BY_KEY, SHORT_BY_INDEX) if not report.counts[it]]
    if options.lookups and unused:
        sys.exit(f"no query was {unused[0]}")
    unspilled = [it for it in OPERATORS if not report.counts[f"spilled in a {it}"]]
    if options.queries and unspilled:
        sys.exit(f"no {unspilled[0]} spilled: start the nodes with --memory 64MiB")
    sys.exit(bool(report.classes))


if __name__ == "__main__":
    main()
