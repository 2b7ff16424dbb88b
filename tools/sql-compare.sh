#!/usr/bin/env bash
# Runs seeded random queries in DuckDB, and in turn on one node and on three. Prints one small query
# for each class of differences. Each query runs with and without indexes and the short path, and
# the TPC-H queries then run with indexes.
#
#   QUERIES=50000  in rounds of 50 with new tables; one more query in 300 spills
#   LOOKUPS=N      further queries that suit indexes, in rounds of 100; default: 100 + QUERIES / 5
#   SEED=N         of the first round, and one more for each further round; default: the time
#   LIMIT=20       the number of classes that ends the run
#   SKIP=REGEX     omit the queries that match, to look past a known difference
#   BINARY=path    default: the release build
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
tools/setup.sh python3-venv
. tools/bench-nodes.sh

binary=${BINARY:-${CARGO_TARGET_DIR:-target}/release/breccia}
[ -x "$binary" ] || { echo "sql-compare: build first: make build" >&2; exit 1; }
queries=${QUERIES:-50000}
seed=${SEED:-$(date +%s)}
echo "sql-compare: SEED=$seed"

flags=(--memory 64MiB --shards 4 --fsync never --threads "$threads")
start_node "$binary" node "$base" "${flags[@]}"
start_cluster "$binary" node $((base + 10)) "${flags[@]}"
tools/interop.sh sql_compare.py "one node=127.0.0.1:$((base + 1))" "three nodes=127.0.0.1:$((base + 12))" \
  --seed "$seed" --queries "$queries" --twins --lookups "${LOOKUPS:-$((100 + queries / 5))}" \
  --limit "${LIMIT:-20}" --skip "${SKIP:-}" || {
  grep -sh -A 3 -E 'panicked| ERROR ' "$work"/node*.log | head -n 40 >&2
  exit 1
}
stop_nodes

start_cluster "$binary" tpch $((base + 10)) --fsync never --threads "$threads"
BRECCIA=$binary BRECCIA_SERVER=127.0.0.1:$((base + 12)) INDEXES=1 tools/interop.sh tpch.py 0.01 1
