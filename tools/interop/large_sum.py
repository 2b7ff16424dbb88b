"""Compares a repeated sum with DuckDB's, over a table whose column does not fit in memory.

The rows are imported into the given table, with keys of twelve digits as redis-benchmark makes them.

    tools/interop.sh large_sum.py TABLE ROWS
"""

import statistics
import sys
import tempfile

from node import open_duckdb, query, run, timed

ROUNDS = 11


def main(table: str, rows: int) -> None:
    peer = open_duckdb()
    peer.execute(
        f"create table {table} as select printf('%012d', i) as id, "
        f"(hash(i) % 1_000_000_000)::bigint as v from range({rows}) rows(i)"
    )
    with tempfile.TemporaryDirectory() as folder:
        peer.execute(f"copy {table} to '{folder}/rows.parquet'")
        print(run("import", table, folder, "--key", "{id}").stdout, end="", flush=True)
    sql = f"select sum(v) from {table}"
    ours, theirs = [], []
    for _ in range(ROUNDS):
        found, seconds = timed(lambda: query(sql))
        expected, peer_seconds = timed(lambda: peer.execute(sql).fetchall())
        assert found == expected, (found, expected)
        ours.append(seconds * 1e3)
        theirs.append(peer_seconds * 1e3)
    repeated, of_duckdb = statistics.median(ours[1:]), statistics.median(theirs[1:])
    print(
        f"{rows} rows: first {ours[0]:.0f} ms, repeated {repeated:.1f} ms, "
        f"DuckDB {of_duckdb:.1f} ms, {repeated / of_duckdb:.1f} times as long"
    )


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
