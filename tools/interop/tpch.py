"""Compares the results and times of the 22 TPC-H queries with DuckDB's.

DuckDB generates the data and writes it as Parquet, which the node imports. Both databases then run
each query in turn: in its standard text, and with the tables of each `from` list in another order.
Values must be equal, or agree in 12 digits where DuckDB computes a float. The times are not results
of the official TPC-H benchmark.
"""

import argparse
import contextlib
import functools
import json
import math
import re
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

import duckdb
import duckdb_extension_tpch
import psycopg

import node
from node import Row, open_duckdb, run, timed
from postgres_session import uses_index

Database = Callable[[str], list[Row]]

KEYS = {
    "region": "{r_regionkey}",
    "nation": "{n_nationkey}",
    "supplier": "{s_suppkey}",
    "customer": "{c_custkey}",
    "part": "{p_partkey}",
    "partsupp": "{ps_partkey}/{ps_suppkey}",
    "orders": "{o_orderkey}",
    "lineitem": "{l_orderkey}/{l_linenumber}",
}
INDEXES = {
    "region": ["r_name"],
    "nation": ["n_name"],
    "customer": ["c_mktsegment", "c_acctbal"],
    "part": ["p_size", "p_type", "p_name", "p_brand,p_container,p_size"],
    "orders": ["o_orderdate", "o_orderstatus"],
    "lineitem": ["l_shipdate", "l_returnflag", "l_shipmode,l_receiptdate", "l_quantity"],
}
# This query sorts by a value that several rows can share.
QUERY_WITH_TIES = 11
# DuckDB's texts have constants in place of these expressions of the specification.
EXPRESSIONS = {
    1: {"date '1998-09-02'": "date '1998-12-01' - interval '90' day"},
    4: {"date '1993-10-01'": "date '1993-07-01' + interval '3' month"},
    5: {"date '1995-01-01'": "date '1994-01-01' + interval '1' year"},
    6: {
        "date '1995-01-01'": "date '1994-01-01' + interval '1' year",
        "0.05": "0.06 - 0.01",
        "0.07": "0.06 + 0.01",
    },
    10: {"date '1994-01-01'": "date '1993-10-01' + interval '3' month"},
    12: {"date '1995-01-01'": "date '1994-01-01' + interval '1' year"},
    14: {"date '1995-10-01'": "date '1995-09-01' + interval '1' month"},
    15: {"date '1996-04-01'": "date '1996-01-01' + interval '3' month"},
    20: {"date '1995-01-01'": "date '1994-01-01' + interval '1' year"},
}
FROM_LIST = re.compile(r"(?<=FROM )\w+(?: [ln]\d)?(?:, \w+(?: [ln]\d)?)+")


@dataclass
class Query:
    """One text of a query, with the milliseconds of its runs."""

    number: int
    sql: str
    ours: list[float] = field(default_factory=list)
    theirs: list[float] = field(default_factory=list)
    has_failed: bool = False


def standard_text(number: int, sql: str) -> str:
    sql = re.sub(r"CAST\(('[\d-]+') AS date\)", r"date \1", " ".join(sql.split())).rstrip(";")
    for constant, expression in EXPRESSIONS.get(number, {}).items():
        assert sql.count(constant) == 1, (number, constant)
        sql = sql.replace(constant, expression)
    return sql


def reordered(sql: str, dice: Random) -> str:
    def shuffle(found: re.Match[str]) -> str:
        tables = found[0].split(", ")
        while ", ".join(tables) == found[0]:
            dice.shuffle(tables)
        return ", ".join(tables)

    return FROM_LIST.sub(shuffle, sql)


def load(peer: duckdb.DuckDBPyConnection, scale: float, folder: Path) -> None:
    """Fills both databases, and reuses the files and the tables of an earlier run."""
    files = {table: folder / f"{table}-{scale:g}.parquet" for table in KEYS}
    if all(file.exists() for file in files.values()):
        for table, file in files.items():
            peer.execute(f"create table {table} as from '{file}'")
    else:
        peer.execute(f"call dbgen(sf = {scale})")
        for table, file in files.items():
            peer.execute(f"copy {table} to '{file}'")
    existing = run("table", "list", "--json").stdout
    for table, key in KEYS.items():
        if f'"{table}"' not in existing:
            print(run("import", table, files[table], "--key", key).stdout, end="", flush=True)


def create_indexes(breccia: Database, queries: list[Query]) -> None:
    for table, indexes in INDEXES.items():
        for columns in indexes:
            run("index", "create", table, columns)
    plans = [breccia(f"explain (analyze, format json) {it.sql}")[0][0] for it in queries]
    # psycopg parses JSON, and Arrow has it as text.
    parsed = (json.loads(it) if isinstance(it, str) else it for it in plans)
    users = sum(uses_index(plan["Plan"]) for [plan] in parsed)
    assert users, "no query uses an index"
    print(f"{users} of {len(queries)} queries use an index")


def difference(number: int, found: list[Row], expected: list[Row]) -> str | None:
    if len(found) != len(expected):
        return f"{len(found)} rows instead of {len(expected)}"
    if number == QUERY_WITH_TIES:
        if [row[1] for row in found] != [row[1] for row in expected]:
            return "other values, or another order"
        found, expected = sorted(found), sorted(expected)
    for row, expected_row in zip(found, expected, strict=True):
        for value, other in zip(row, expected_row, strict=True):
            is_float = isinstance(other, float) and value is not None
            if not (math.isclose(value, other, rel_tol=1e-12) if is_float else value == other):
                return f"{row} instead of {expected_row}"
    return None


def measure(query: Query, breccia: Database, peer: duckdb.DuckDBPyConnection) -> None:
    try:
        found, seconds = timed(functools.partial(breccia, query.sql))
    except psycopg.Error as error:
        fault: str | None = f"{error.sqlstate} {error}"
    else:
        expected, peer_seconds = timed(lambda: peer.execute(query.sql).fetchall())
        query.ours.append(seconds * 1e3)
        query.theirs.append(peer_seconds * 1e3)
        fault = difference(query.number, found, expected)
    if fault:
        query.has_failed = True
        print(f"Q{query.number} failed: {fault}\n  {query.sql}", file=sys.stderr, flush=True)


def show(title: str, queries: list[Query]) -> None:
    median = statistics.median
    lines = {
        f"Q{it.number}": (it.ours[0], median(it.ours[1:]), median(it.theirs[1:]))
        for it in queries
        if not it.has_failed
    }
    first, repeated, of_duckdb = (sum(it[at] for it in lines.values()) for at in range(3))
    if lines:
        lines["all"] = (first, repeated, of_duckdb)
    print(f"{title}:\nquery  first ms  repeated ms  DuckDB ms  multiple")
    for name, (first, repeated, of_duckdb) in lines.items():
        print(
            f"{name:5} {first:9.0f} {repeated:12.0f} {of_duckdb:10.0f} {repeated / of_duckdb:9.1f}"
        )


def compare(options: argparse.Namespace, breccia: Database, folder: Path) -> bool:
    peer = open_duckdb()
    package = Path(duckdb_extension_tpch.__file__).parent
    peer.load_extension(str(next(package.glob("**/tpch.duckdb_extension"))))
    load(peer, options.scale, folder)
    texts = dict(peer.execute("from tpch_queries()").fetchall())
    numbers = [int(it) for it in options.only.split(",")] if options.only else list(texts)
    standard = [Query(it, standard_text(it, texts[it])) for it in numbers]
    shuffled = [
        Query(it.number, reordered(it.sql, Random(f"{options.seed} {it.number}")))
        for it in standard
    ]
    if options.indexes:
        create_indexes(breccia, standard)
    time.sleep(max(0, options.not_before - time.time()))
    orders = {"standard text": standard, f"tables in the order of seed {options.seed}": shuffled}
    for title, queries in orders.items():
        for query in queries * options.rounds:
            if not query.has_failed:
                measure(query, breccia, peer)
        if options.rounds > 1:
            show(title, queries)
            sys.stdout.flush()
    failed = {it.number for it in standard + shuffled if it.has_failed}
    print(f"{len(numbers) - len(failed)} of {len(numbers)} results are equal to DuckDB's")
    return not failed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scale", type=float)
    parser.add_argument("rounds", type=int)
    parser.add_argument("--postgres", metavar="ADDRESS", help="default: use REST and Arrow")
    parser.add_argument("--timeout", type=int, default=120, help="in seconds, with --postgres")
    parser.add_argument("--seed", type=int, default=1, help="for the other order of the tables")
    parser.add_argument("--only", metavar="N,N", help="the numbers of the queries")
    parser.add_argument("--files", type=Path, help="a folder that keeps the generated data")
    parser.add_argument("--indexes", action="store_true", help="index the filtered columns")
    parser.add_argument("--not-before", type=float, default=0, metavar="SECONDS_SINCE_1970")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        breccia: Database = node.query
        if options.postgres:
            url = f"postgresql://postgres@{options.postgres}/postgres"
            session = psycopg.connect(url, autocommit=True, prepare_threshold=None)
            stack.enter_context(session).execute(f"set statement_timeout = '{options.timeout}s'")
            breccia = lambda sql: session.execute(sql).fetchall()
        folder = options.files or Path(stack.enter_context(tempfile.TemporaryDirectory()))
        sys.exit(not compare(options, breccia, folder))


if __name__ == "__main__":
    main()
