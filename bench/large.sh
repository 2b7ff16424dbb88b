#!/usr/bin/env bash
# Compares one node with Kvrocks with blob files on 60,000 incompressible values of 50 kB, one server
# after the other. Needs 15 GB of disk space.
#
#   bench/large.sh [rounds]      default: 1; about five minutes a round
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/servers/nodes.sh
. tools/servers/valkey-kvrocks.sh

measure() { # NAME PORT
  bench/python.sh large_values.py "$1" "$2" "${pids[0]}" "$work/$1"
  stop_nodes
  rm -r "${work:?}/$1"
  sync
}

for _ in $(seq "${1:-1}"); do
  start_node "$(realpath "${BINARY:-$programs_dir/breccia}")" breccia "$base" --memory 256MiB
  measure breccia $((base + 4))
  start_kvrocks "$base" --rocksdb.enable_blob_files yes
  measure kvrocks "$base"
done
