#!/usr/bin/env bash
# Compares one node with Valkey and Kvrocks. redis-benchmark drives them in alternating rounds, and
# the medians of the rates and of the ratios are printed. All acknowledge a write after an fsync.
# Breccia's writes pass through the Raft log, even on one node. The million keys have already been
# written and read, because the first read of a row is slower.
#
#   bench/redis.sh [rounds]      default: 7; about twenty seconds a round, after a minute of loading
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/servers/nodes.sh
. tools/servers/valkey-kvrocks.sh

declare -A ports=([breccia]=$((base + 4)) [valkey]=$((base + 10)) [kvrocks]=$((base + 11)))
start_node "$(realpath "${BINARY:-$programs_dir/breccia}")" breccia "$base"
start_valkey "${ports[valkey]}"
start_kvrocks "${ports[kvrocks]}"

# Rounds differ less once nearly every key has been written and read. Kvrocks syncs each command of
# a pipeline separately, so it is loaded with MSET.
read -ra pairs <<<"$(printf 'key:__rand_int__ %0100d ' $(seq 50))"
redis-benchmark -p "${ports[kvrocks]}" -n 60000 -r 1000000 mset "${pairs[@]}" >/dev/null 2>&1
for server in breccia valkey kvrocks; do
  [ $server = kvrocks ] || redis_benchmark $server "${ports[$server]}" set 64 3000000 >/dev/null
  redis_benchmark $server "${ports[$server]}" get 64 3000000 >/dev/null
done

for _ in $(seq "${1:-7}"); do
  # The command, the number in flight, and the numbers of requests for the others and for Kvrocks.
  for test in "set 1 40000 15000" "get 1 80000 50000" "set 16 200000 15000" "get 16 800000 200000"; do
    read -r command pipeline requests fewer <<<"$test"
    redis_benchmark breccia "${ports[breccia]}" "$command" "$pipeline" "$requests"
    redis_benchmark valkey "${ports[valkey]}" "$command" "$pipeline" "$requests"
    redis_benchmark kvrocks "${ports[kvrocks]}" "$command" "$pipeline" "$fewer"
  done
done | bench/python.sh ratios.py
