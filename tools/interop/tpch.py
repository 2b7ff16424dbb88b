"""Compares the results and times of the 22 TPC-H queries with DuckDB's.

DuckDB generates the data and writes it as Parquet, which the node imports. Both databases then run
each query in turn. Integers, decimals, dates and text must be equal, and floats must agree in 12
digits. The times are not results of the official TPC-H benchmark. With INDEXES=1, the columns that
the queries filter by have indexes.

    [NOT_BEFORE=seconds since 1970] [INDEXES=1] tools/interop.sh tpch.py SCALE ROUNDS
"""

import functools
import math
import os
import re
import statistics
import sys
import tempfile
import time
from pathlib import Path

import duckdb
import duckdb_extension_tpch

from node import Row, open_duckdb, query, run, timed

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


def load(scale: float) -> duckdb.DuckDBPyConnection:
    peer = open_duckdb()
    package = Path(duckdb_extension_tpch.__file__).parent
    peer.load_extension(str(next(package.glob("**/tpch.duckdb_extension"))))
    peer.execute(f"call dbgen(sf = {scale})")
    existing = run("table", "list", "--json").stdout
    with tempfile.TemporaryDirectory() as folder:
        for table, key in KEYS.items():
            if f'"{table}"' not in existing:
                file = f"{folder}/{table}.parquet"
                peer.execute(f"copy {table} to '{file}'")
                print(run("import", table, file, "--key", key).stdout, end="", flush=True)
    return peer


def create_indexes(queries: list[tuple[int, str]]) -> None:
    for table, indexes in INDEXES.items():
        for columns in indexes:
            run("index", "create", table, columns)
    plans = [str(query(f"explain analyze {sql}")) for _, sql in queries]
    users = sum(bool(re.search(r"used the index on [1-9]", plan)) for plan in plans)
    assert users, "no query uses an index"
    print(f"{users} of 22 queries use an index")


def check(number: int, found: list[Row], expected: list[Row]) -> None:
    assert len(found) == len(expected), (number, len(found), len(expected))
    if number == QUERY_WITH_TIES:
        assert [row[1] for row in found] == [row[1] for row in expected], number
        found, expected = sorted(found), sorted(expected)
    for row, expected_row in zip(found, expected, strict=True):
        for value, other in zip(row, expected_row, strict=True):
            is_close = isinstance(other, float) and math.isclose(value, other, rel_tol=1e-12)
            assert type(value) is type(other) and (is_close or value == other), (
                number,
                row,
                expected_row,
            )


def main(scale: float, rounds: int) -> None:
    peer = load(scale)
    queries: list[tuple[int, str]] = peer.execute("from tpch_queries()").fetchall()
    assert len(queries) == 22
    if os.environ.get("INDEXES") == "1":
        create_indexes(queries)
    time.sleep(max(0, float(os.environ.get("NOT_BEFORE", "0")) - time.time()))
    ours: dict[int, list[float]] = {number: [] for number, _ in queries}
    theirs: dict[int, list[float]] = {number: [] for number, _ in queries}

    def of_peer(sql: str) -> list[Row]:
        return peer.execute(sql).fetchall()

    for _ in range(rounds):
        for number, sql in queries:
            found, seconds = timed(functools.partial(query, sql))
            expected, peer_seconds = timed(functools.partial(of_peer, sql))
            check(number, found, expected)
            ours[number].append(seconds * 1e3)
            theirs[number].append(peer_seconds * 1e3)
    print("22 of 22 results are equal to DuckDB's")
    if rounds == 1:
        return
    median = statistics.median
    lines = {f"Q{n}": (ours[n][0], median(ours[n][1:]), median(theirs[n][1:])) for n in ours}
    first, repeated, of_duckdb = (sum(times) for times in zip(*lines.values(), strict=True))
    lines["all"] = (first, repeated, of_duckdb)
    print("query  first ms  repeated ms  DuckDB ms  multiple")
    for name, (first, repeated, of_duckdb) in lines.items():
        print(
            f"{name:5} {first:9.0f} {repeated:12.0f} {of_duckdb:10.0f} {repeated / of_duckdb:9.1f}"
        )


if __name__ == "__main__":
    main(float(sys.argv[1]), int(sys.argv[2]))
