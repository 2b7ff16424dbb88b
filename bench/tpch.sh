#!/usr/bin/env bash
# Runs the TPC-H queries through the PostgreSQL port with default settings, and compares the results
# and times with those of DuckDB on native tables. Then restarts the nodes, waits two minutes, and
# runs the queries again. A repeated time is the median of the runs after the first.
#
#   SCALE=1  ROUNDS=4  BINARY=path
#   NODES=1 or 3   default: both
#   SEED=1         for the other order of the tables in each `from` list
#   ONLY=N,N       the numbers of the queries
#   TIMEOUT=120    the seconds after which a query counts as failed
#   KEEP=folder    keep the loaded data there, and reuse it
#   INDEXES=1      index the columns that the queries filter by
#   RESTART=0      omit the run after a restart
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/servers/nodes.sh

case ${NODES:-} in
  1) setups=(node) ;;
  3) setups=(cluster) ;;
  '') setups=(node cluster) ;;
  *) echo "tpch: NODES must be 1 or 3" >&2; exit 1 ;;
esac

scale=${SCALE:-1}
data=$(realpath -m "${KEEP:-$work}/scale-$scale")
mkdir -p "$data"
# Nodes find each other at the addresses that they had before.
[ -s "$data/port" ] || echo "$base" >"$data/port"
base=$(<"$data/port")
postgres_base=$((base + 10))
postgres=127.0.0.1:$((postgres_base + 1))
for name in node cluster-{1,2,3}; do
  mkdir -p "$data/$name"
  ln -s "$data/$name" "$work/$name"
done

BRECCIA=$(realpath "${BINARY:-$programs_dir/breccia}")
export BRECCIA BRECCIA_SERVER=127.0.0.1:$((base + 1))
options=(--postgres "$postgres" --files "$data" --seed "${SEED:-1}" --only "${ONLY:-}" --timeout "${TIMEOUT:-120}")
[ "${INDEXES:-}" != 1 ] || options+=(--indexes)

measure() { # node | cluster, and further options
  if [ "$1" = node ]; then
    start_node "$BRECCIA" node "$base" --postgres "$postgres"
  else
    start_cluster "$BRECCIA" cluster "$base"
  fi
  tools/interop.sh tpch.py "$scale" "${ROUNDS:-4}" "${options[@]}" "${@:2}"
  show_peaks
  stop_nodes
}
for setup in "${setups[@]}"; do
  echo "$setup:"
  measure "$setup"
  if [ "${RESTART:-1}" = 1 ]; then
    echo "$setup, two minutes after a restart:"
    measure "$setup" --not-before $(($(date +%s) + 120))
  fi
  [ -n "${KEEP:-}" ] || rm -r "${data:?}/$setup"*
done
