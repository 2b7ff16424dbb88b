#!/usr/bin/env bash
# Compares an application-defined service (`examples/stock`) with the built-in key-value service, on
# the same three nodes on the loopback interface. Rounds alternate. Then measures transfers between
# shards, watches and an index build on nodes that run `bench/ledger`.
#
#   tools/bench-service.sh [rounds] [seconds]      default: 3 rounds of 10 seconds
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/bench-nodes.sh

rounds=${1:-3}
seconds=${2:-10}
release=$(realpath "${CARGO_TARGET_DIR:-target}/release")

start_cluster "$release/stock" stock $((base + 20)) --memory 512MiB --threads "$threads"
"$release/service" --seconds "$seconds" --rounds "$rounds" --server \
  "http://127.0.0.1:$((base + 21)),http://127.0.0.1:$((base + 22)),http://127.0.0.1:$((base + 23))"

stop_nodes() {
  kill "${pids[@]}"
  wait "${pids[@]}" || true
  pids=()
}
start_ledger() { # NAME
  start_cluster "$release/ledger" "$1" $((base + 40)) --memory 512MiB --threads "$threads"
}
measure=("$release/ledger" measure --server "$(addresses $((base + 41)))")

stop_nodes
start_ledger transfers
echo
"${measure[@]}" transfers --seconds "$seconds" --rounds "$rounds"
"${measure[@]}" watches

stop_nodes
start_ledger index
"${measure[@]}" fill
stop_nodes
# The nodes build the index as soon as they start, so the measurement includes their start.
"${measure[@]}" index &
measuring=$!
pids+=("$measuring")
LEDGER_INDEX=1 start_ledger index
wait "$measuring"
