#!/usr/bin/env bash
# Measures queries on three node processes with a million rows of 100 bytes of JSON. Compares them
# with exporting the rows to a client, with RocksDB's own iterator over the same files, and with
# DataFusion over the same rows in a file. Rounds alternate, and medians are printed. Most times
# cover a whole command from start to exit; those of the iterator and DataFusion are for warm passes
# within a process. The iterator runs last, over the files of a stopped node.
#
#   tools/bench-questions.sh [rounds]      default: 5; DataFusion and DuckDB come from PyPI
#
# First, it compares repeated queries on one node and on three with DuckDB. With 0 rounds, that is all.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/bench-nodes.sh

rounds=${1:-5}
target=${CARGO_TARGET_DIR:-target}
binary=$(realpath "$target/release/breccia")
[ "$rounds" = 0 ] || tools/build.sh release rawscan
rawscan=$(realpath "$target/release/rawscan")
python=$breccia_cache/datafusion/bin/python
[ -x "$python" ] || python3 -m venv "$breccia_cache/datafusion"
"$python" -c 'import datafusion, duckdb' 2>/dev/null || "$breccia_cache/datafusion/bin/pip" install -q datafusion duckdb

python3 - "$work/rows.ndjson" <<'PYTHON'
import sys
with open(sys.argv[1], "w") as out:
    for i in range(1_000_000):
        row = f'{{"id":{i},"g":{i * 7919 % 10_000},"h":{i % 10},"v":{i * 37 % 1_009},"f":{i % 317}.{i % 100:02},"pad":"'
        out.write(row + "abcdefghijklmnopqrstuvwxyz"[i % 7:].ljust(98 - len(row), "x")[:98 - len(row)] + '"}\n')
PYTHON

export BRECCIA_SERVER=127.0.0.1:$((base + 1))
repeat_queries() { # node | cluster
  echo "$1:"
  "start_$1" "$binary" node "$base" --memory 1GiB
  "$binary" import rows "$work/rows.ndjson" --key '{id}' >/dev/null
  "$python" tools/repeated-queries.py "$BRECCIA_SERVER" "$work/rows.ndjson"
}
repeat_queries node
stop_nodes
repeat_queries cluster
[ "$rounds" != 0 ] || exit 0

datafusion() { # QUERY: the milliseconds of a warm run
  "$python" - "$work/rows.ndjson" "$1" <<'PYTHON'
import statistics, sys, time
from datafusion import SessionContext
context = SessionContext()
context.register_json("rows", sys.argv[1], file_extension=".ndjson")
took = []
for _ in range(4):
    began = time.perf_counter()
    context.sql(sys.argv[2]).collect()
    took.append((time.perf_counter() - began) * 1e3)
print(statistics.median(took[1:]))
PYTHON
}
timed() { # NAME COMMAND
  local began ended
  began=$(date +%s%N)
  eval "$2" >/dev/null 2>&1 || { echo "failed: $2" >&2; exit 1; }
  ended=$(date +%s%N)
  printf '%s\t%s\n' "$1" "$(((ended - began) / 1000))e-3" >>"$work/results"
}
sum_in_python='import json, sys
print(sum(json.loads(line)["value"]["v"] for line in sys.stdin))'

for _ in $(seq "$rounds"); do
  timed "ship, counting bytes" "'$binary' export rows | wc -c"
  timed "ship, sum in Python" "'$binary' export rows | python3 -c '$sum_in_python'"
  timed "sum, reduce" "'$binary' reduce rows sum:i64 --field v"
  timed "sum, sql" "'$binary' sql 'select sum(v) from rows'"
  timed "10 groups, sql" "'$binary' sql 'select h, sum(v) from rows group by h'"
  timed "10000 groups, sql" "'$binary' sql 'select g, sum(v) from rows group by g'"
  timed "count, reduce" "'$binary' reduce rows count"
  timed "count, sql" "'$binary' sql 'select count(*) from rows'"
  printf 'DataFusion, sum\t%s\n' "$(datafusion 'select sum(v) from rows')" >>"$work/results"
  printf 'DataFusion, 10000 groups\t%s\n' "$(datafusion 'select g, sum(v) from rows group by g')" >>"$work/results"
done

# All rows are in files once a node has stopped.
kill "${pids[0]}" && wait "${pids[0]}" || true
printf 'iterator of RocksDB\t%s\n' "$("$rawscan" "$work/node-1/db" 9 | awk '{print $(NF - 1)}')" >>"$work/results"

python3 - "$work/results" <<'PYTHON'
import statistics, sys
runs = {}
for line in open(sys.argv[1]):
    what, took = line.rstrip("\n").split("\t")
    runs.setdefault(what, []).append(float(took))
took = {what: statistics.median(of) for what, of in runs.items()}
for what, of in runs.items():
    print(f"{what:26} {took[what]:8.1f} ms   ({min(of):.1f} to {max(of):.1f})")
print()
for what, over, under in [
    ("sum, over shipping", "ship, counting bytes", "sum, sql"),
    ("sum, over shipping and summing", "ship, sum in Python", "sum, sql"),
    ("count, over RocksDB's iterator", "iterator of RocksDB", "count, sql"),
    ("sum, over DataFusion and a file", "DataFusion, sum", "sum, sql"),
    ("10000 groups, over DataFusion", "DataFusion, 10000 groups", "10000 groups, sql"),
]:
    print(f"{what:32} {took[over] / took[under]:6.2f} times as fast")
PYTHON
