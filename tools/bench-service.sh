#!/usr/bin/env bash
# Compares an application-defined service (`examples/stock`) with the built-in key-value service, on
# the same three nodes on the loopback interface. Rounds alternate.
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
