#!/usr/bin/env bash
# Runs the TPC-H queries on one node and on three, with default settings, and compares the results
# and times with DuckDB's. Then restarts the nodes, waits two minutes, and runs the queries again.
# DuckDB generates the data, and queries native tables. A repeated time is the median of the later runs.
#
#   [SCALE=1] [ROUNDS=4] [BINARY=path] [RESTART=0] bench/tpch.sh [node | cluster]
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/servers/nodes.sh

BRECCIA=$(realpath "${BINARY:-$programs_dir/breccia}")
export BRECCIA BRECCIA_SERVER=127.0.0.1:$((base + 1))

measure() { # node | cluster
  "start_$1" "$BRECCIA" node "$base"
  tools/interop.sh tpch.py "${SCALE:-1}" "${ROUNDS:-4}"
  show_peaks
  stop_nodes
}
for setup in ${1:-node cluster}; do
  echo "$setup:"
  measure "$setup"
  if [ "${RESTART:-1}" = 1 ]; then
    echo "$setup, two minutes after a restart:"
    NOT_BEFORE=$(($(date +%s) + 120)) measure "$setup"
  fi
  rm -r "$work"/node*
done
