#!/usr/bin/env bash
# Compares gRPC with the Redis protocol on one node, with 50 callers in one process: first through
# the Rust client, and then with unary calls on a connection each. There are 100,000 uniformly chosen
# keys with values of 100 bytes.
#
#   bench/grpc.sh [rounds] [seconds]      default: 5 rounds of 3 seconds
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/servers/nodes.sh

binary=$(realpath "${BINARY:-$programs_dir/breccia}")
start_node "$binary" node "$base"
for workload in c w; do
  for protocol in grpc grpc+unary; do
    "$binary" bench --target "resp://127.0.0.1:$((base + 4))" --target "$protocol://127.0.0.1:$((base + 1))" \
      --workload $workload --distribution uniform --connections 50 --rounds "${1:-5}" --seconds "${2:-3}"
  done
done
