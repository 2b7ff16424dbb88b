#!/usr/bin/env bash
# Runs the TPC-H queries on one node and on three, with default settings, and compares the results
# and times with DuckDB's.
#
#   [SCALE=1] [ROUNDS=4] tools/bench-tpch.sh
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/bench-nodes.sh

BRECCIA=$(realpath "${CARGO_TARGET_DIR:-target}/release/breccia")
export BRECCIA BRECCIA_SERVER=127.0.0.1:$((base + 1))

measure() { # LABEL FUNCTION
  echo "$1:"
  "$2" "$BRECCIA" node "$base"
  tools/interop.sh tpch.py "${SCALE:-1}" "${ROUNDS:-4}"
  show_peaks
  stop_nodes
  rm -r "$work"/node*
}
measure "one node" start_node
measure "three nodes" start_cluster
