#!/usr/bin/env bash
# Runs seeded random queries in a reference, and in turn on one node and on three. Prints one small
# query for each class of differences. Queries run with and without indexes. PostgreSQL 18 is the
# reference for the PostgreSQL port. DuckDB is the reference for Breccia's own dialect, whose queries
# also run without the short path, and are followed by the TPC-H queries with indexes.
#
#   REFERENCE=postgres or duckdb; default: both
#   POSTGRES_BIN=directory  of PostgreSQL's programs, unless they are on the PATH; default: micromamba installs them
#   NODES=1 or 3   for PostgreSQL; default: both
#   QUERIES=N      for PostgreSQL: 20000, in rounds of 100 with new tables
#                  for DuckDB: 50000, in rounds of 50; one more query in 300 spills
#   SELECTIVE=N    for PostgreSQL: statements by keys and indexes, in rounds of 500; default: QUERIES, or 20000
#   STATEMENTS=N   for PostgreSQL: writes and schema changes, in rounds of 100; default: QUERIES, or 50000
#   LOOKUPS=N      for DuckDB: further lookups, in rounds of 100; default: 100 + QUERIES / 5
#   SEED=N         of the first round, and one more for each further round; default: the time
#   LIMIT=20       the number of classes that ends the run
#   SKIP=REGEX     omit the queries that match, to look past a known difference
#   FIRST_PORT=N   of the 24 ports that the nodes use; default: random
#   BINARY=path    default: the release build
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh
tools/build/setup.sh python3-venv
. tools/servers/nodes.sh
. tools/servers/postgres.sh

binary=${BINARY:-$programs_dir/breccia}
[ -x "$binary" ] || { echo "sql-compare: build first: make build" >&2; exit 1; }
queries=${QUERIES:-50000}
statements=${STATEMENTS:-$queries}
selective=${SELECTIVE:-${QUERIES:-20000}}
seed=${SEED:-$(date +%s)}
echo "sql-compare: SEED=$seed"

reference=${REFERENCE:-both}
case $reference in
  postgres | duckdb | both) ;;
  *) echo "sql-compare: REFERENCE must be postgres or duckdb" >&2; exit 1 ;;
esac

case ${NODES:-1} in
  1 | 3) ;;
  *) echo "sql-compare: NODES must be 1 or 3" >&2; exit 1 ;;
esac

fail() {
  grep -sh -A 3 -E 'panicked| ERROR ' "$work"/*.log | head -n 40 >&2
  exit 1
}

if [ "$reference" != duckdb ] && ((queries + selective + statements > 0)); then
  need_postgres "$work"
  flags=(--memory 512MiB --shards 4 --fsync never --threads "$threads")
  options=()
  if [ "${NODES:-}" != 3 ]; then
    start_node "$binary" postgres "$base" "${flags[@]}" --postgres "127.0.0.1:$((base + 20))"
    options+=("one node=127.0.0.1:$((base + 20)),127.0.0.1:$((base + 1))")
  fi
  if [ "${NODES:-}" != 1 ]; then
    postgres_base=$((base + 20)) start_cluster "$binary" postgres $((base + 10)) "${flags[@]}"
    options+=("three nodes=127.0.0.1:$((base + 22)),127.0.0.1:$((base + 12))")
  fi
  options+=(--seed "$seed" --limit "${LIMIT:-20}" --skip "${SKIP:-}")
  ((selective == 0)) || tools/interop.sh postgres_selective.py "${options[@]}" --queries "$selective" || fail
  ((queries == 0)) || tools/interop.sh postgres_compare.py "${options[@]}" --queries "${QUERIES:-20000}" || fail
  ((statements == 0)) || tools/interop.sh postgres_writes.py "${options[@]}" --statements "$statements" || fail
  stop_nodes
fi
if [ "$reference" = postgres ]; then exit; fi

flags=(--memory 64MiB --shards 4 --fsync never --threads "$threads")
start_node "$binary" node "$base" "${flags[@]}"
start_cluster "$binary" node $((base + 10)) "${flags[@]}"
tools/interop.sh sql_compare.py "one node=127.0.0.1:$((base + 1))" "three nodes=127.0.0.1:$((base + 12))" \
  --seed "$seed" --queries "$queries" --twins --lookups "${LOOKUPS:-$((100 + queries / 5))}" \
  --limit "${LIMIT:-20}" --skip "${SKIP:-}" || fail
stop_nodes

start_cluster "$binary" tpch $((base + 10)) --fsync never --threads "$threads"
BRECCIA=$binary BRECCIA_SERVER=127.0.0.1:$((base + 12)) INDEXES=1 tools/interop.sh tpch.py 0.01 1
