#!/usr/bin/env bash
# Runs seeded random queries in DuckDB, and in turn on one node and on three. Prints one small query
# for each class of differences.
#
#   QUERIES=50000  in rounds of 50 with new tables; one more query in 300 spills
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
seed=${SEED:-$(date +%s)}
echo "sql-compare: SEED=$seed"

flags=(--memory 64MiB --shards 4 --fsync never --threads "$threads")
start_node "$binary" node "$base" "${flags[@]}"
start_cluster "$binary" node $((base + 10)) "${flags[@]}"
tools/interop.sh sql_compare.py "one node=127.0.0.1:$((base + 1))" "three nodes=127.0.0.1:$((base + 12))" \
  --seed "$seed" --queries "${QUERIES:-50000}" --limit "${LIMIT:-20}" --skip "${SKIP:-}" || {
  grep -sh -A 3 -E 'panicked| ERROR ' "$work"/node*.log | head -n 40 >&2
  exit 1
}
