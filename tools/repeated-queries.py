"""Queries that are asked again and again: a cluster by REST, beside DuckDB over a table of its own.

Takes the address of a node, and the file that its table `rows` was imported from. Both get each
query in turn, and have to agree. tools/bench-questions.sh runs it.
"""

import http.client
import json
import statistics
import sys
import time

import duckdb

ROUNDS = 41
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


print(f"{'ms':22} {'first':>7} {'again':>7} {'DuckDB':>7} {'ratio':>6}")
for name, query in QUERIES.items():
    ours, theirs = [], []
    for _ in range(ROUNDS):
        lines, took = timed(of_node, query)
        ours.append(took)
        expected, took = timed(lambda query: peer.execute(query).fetchall(), query)
        theirs.append(took)
        answer = [tuple(json.loads(line).values()) for line in lines.splitlines()]
        assert answer == expected, (query, answer, expected)
    again, beside = statistics.median(ours[1:]), statistics.median(theirs[1:])
    print(f"{name:22} {ours[0]:7.1f} {again:7.2f} {beside:7.2f} {again / beside:6.1f}")
