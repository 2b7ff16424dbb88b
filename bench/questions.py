"""Compares repeated queries on a cluster, over REST, with DuckDB on its own table.

Takes the address of a node, and the file that its table `rows` was imported from. Both databases
run each query in turn, and their results must match, even after rows throughout the table have
changed. bench/questions.sh runs this script.
"""

import http.client
import json
import random
import statistics
import sys
import time

import duckdb

ROUNDS = 41
CHANGED_ROWS = 1_000
QUERIES = {
    "count": "select count(*) from rows",
    "sum": "select sum(v) from rows",
    "filter and maximum": "select max(f), count(*) from rows where v < 100",
    "10 groups": "select h, sum(v) from rows group by h order by 1",
    "top of 10,000 groups": "select g, sum(v) from rows group by g order by 2 desc, 1 limit 10",
    "groups by text": "select pad, count(*) from rows group by pad order by 1",
}

node = http.client.HTTPConnection(sys.argv[1])
peer = duckdb.connect()
peer.execute("create table rows as select * from read_json(?)", [sys.argv[2]])


def of_node(query):
    headers = {"content-type": "application/json", "accept": "application/x-ndjson"}
    node.request("POST", "/v1/sql", json.dumps({"sql": query}).encode(), headers)
    return node.getresponse().read()


def timed(ask, query):
    began = time.perf_counter()
    answer = ask(query)
    return answer, (time.perf_counter() - began) * 1e3


def compare(query):
    lines, ours = timed(of_node, query)
    expected, theirs = timed(lambda query: peer.execute(query).fetchall(), query)
    answer = [tuple(json.loads(line).values()) for line in lines.splitlines()]
    assert answer == expected, (query, answer, expected)
    return ours, theirs


def change_rows():
    ids = random.sample(range(1_000_000), CHANGED_ROWS)
    chosen = f"where id in ({','.join(map(str, ids))})"
    peer.execute(f"update rows set v = v + 1 {chosen}")
    for key, row in peer.execute(f"select id, to_json(r) from rows r {chosen}").fetchall():
        node.request("PUT", f"/v1/tables/rows/rows/{key}", row.encode())
        response = node.getresponse()
        said = response.read()
        assert response.status < 300, said


def after_changes(query):
    compare(query)
    change_rows()
    return compare(query)[0]


random.seed(1)
rounds = {name: [compare(query) for _ in range(ROUNDS)] for name, query in QUERIES.items()}
print(f"{'ms':22} {'first':>7} {'changed':>7} {'again':>7} {'DuckDB':>7} {'ratio':>6}")
for name, ((first, _), *later) in rounds.items():
    changed = statistics.median(after_changes(QUERIES[name]) for _ in range(3))
    again, beside = map(statistics.median, zip(*later))
    print(f"{name:22} {first:7.1f} {changed:7.1f} {again:7.2f} {beside:7.2f} {again / beside:6.1f}")
