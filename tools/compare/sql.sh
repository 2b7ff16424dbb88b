#!/usr/bin/env bash
# Runs seeded random statements in PostgreSQL 18, and in turn on one node and on three. Prints one
# small statement for each class of differences. Queries run with and without indexes, and through
# both the PostgreSQL port and REST. A whole run ends with checks of random samples, and of the TPC-H
# queries with indexes.
#
#   POSTGRES_BIN=directory  of PostgreSQL's programs, unless they are on the PATH; default: micromamba installs them
#   NODES=1 or 3   default: both
#   QUERIES=N      in rounds of 100 with new tables; default: 20000
#   SELECTIVE=N    statements by keys and indexes, in rounds of 500; default: QUERIES
#   STATEMENTS=N   writes and schema changes, in rounds of 100; default: QUERIES, or 50000
#   SPILLING=N     queries that spill to disk, in rounds of 15; default: QUERIES / 300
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
queries=${QUERIES:-20000}
selective=${SELECTIVE:-$queries}
statements=${STATEMENTS:-${QUERIES:-50000}}
spilling=${SPILLING:-$((queries / 300))}
seed=${SEED:-$(date +%s)}
echo "sql-compare: SEED=$seed"

case ${NODES:-1} in
  1 | 3) ;;
  *) echo "sql-compare: NODES must be 1 or 3" >&2; exit 1 ;;
esac

fail() {
  grep -sh -A 3 -E 'panicked| ERROR ' "$work"/*.log | head -n 40 >&2
  exit 1
}

# Starts the nodes, and sets `options` for the scripts and `http` to the address of the last node.
start_servers() { # NAME MEMORY
  local flags=(--memory "$2" --shards 4 --fsync never --threads "$threads")
  options=()
  if [ "${NODES:-}" != 3 ]; then
    start_node "$binary" "$1" "$base" "${flags[@]}" --postgres "127.0.0.1:$((base + 20))"
    http=127.0.0.1:$((base + 1))
    options+=("one node=127.0.0.1:$((base + 20)),$http")
  fi
  if [ "${NODES:-}" != 1 ]; then
    postgres_base=$((base + 20)) start_cluster "$binary" "$1" $((base + 10)) "${flags[@]}"
    http=127.0.0.1:$((base + 12))
    options+=("three nodes=127.0.0.1:$((base + 22)),$http")
  fi
  options+=(--seed "$seed" --limit "${LIMIT:-20}" --skip "${SKIP:-}")
}

need_postgres "$work"
start_servers node 512MiB
((selective == 0)) || tools/interop.sh postgres_selective.py "${options[@]}" --queries "$selective" || fail
((queries == 0)) || tools/interop.sh postgres_compare.py "${options[@]}" --queries "$queries" || fail
((statements == 0)) || tools/interop.sh postgres_writes.py "${options[@]}" --statements "$statements" || fail
if [ -z "${QUERIES:-}" ]; then
  tools/interop.sh sql_samples.py "$http" || fail
  BRECCIA=$binary BRECCIA_SERVER=$http tools/interop.sh tpch.py 0.01 1 --indexes || fail
fi
stop_nodes

if ((spilling > 0)); then
  start_servers small 64MiB
  tools/interop.sh postgres_spilling.py "${options[@]}" --queries "$spilling" || fail
fi
