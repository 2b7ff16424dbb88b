#!/usr/bin/env bash
# Measures change feeds and publishes: the cost of a feed to writes, the delay of a change, the delay
# that a publish causes, and the memory of 1,000 consumers. With OLD, a binary of an earlier release,
# it also compares the writes without a feed.
#
#   writes   SET on two single nodes in turn, with 1 or 16 in flight on 50 connections
#   latency  three nodes, 1,000 writes/s for 20 s, and a REST stream to a Python consumer
#   publish  three nodes with 64 shards; the slowest read in five switches of 1,000 or a million rows
#   memory   700 consumers read 1 % of the keys each, and 300 ask for all but never read
#
#   bench/pipelines.sh [OLD]      options: BINARY, ONLY=writes|latency|publish|memory
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/servers/nodes.sh

old=${1:-}
BRECCIA=$(realpath "${BINARY:-$programs_dir/breccia}")
export BRECCIA BRECCIA_SERVER=127.0.0.1:$((base + 1))

# Each node has its own data, and the rounds alternate between them.
writes() {
  local servers=(feed none) index pipeline
  start_node "$BRECCIA" feed "$base"
  start_node "$BRECCIA" none $((base + 10))
  if [ -n "$old" ]; then
    start_node "$old" old $((base + 20))
    servers+=(old)
  fi
  "$BRECCIA" table alter redis --changes 1h
  for _ in 1 2 3 4 5; do
    for pipeline in 1 16; do
      for index in "${!servers[@]}"; do
        redis_benchmark "${servers[index]}" $((base + 10 * index + 4)) set $pipeline $((pipeline > 1 ? 400000 : 80000))
      done
    done
  done >"$work/rates"
  grep -v ,old, "$work/rates" | bench/python.sh ratios.py
  if [ -n "$old" ]; then grep -v ,feed, "$work/rates" | bench/python.sh ratios.py; fi
}

latency() {
  start_cluster "$BRECCIA" latency "$base" --threads "$threads"
  bench/python.sh feed_timings.py latency $((base + 4))
}

publish() {
  start_cluster "$BRECCIA" publish "$base" --threads "$threads" --shards 64
  bench/python.sh feed_timings.py publish $((base + 1)) $((base + 2)) $((base + 3))
}

memory() {
  start_node "$BRECCIA" memory "$base" --memory 512MiB
  bench/python.sh feed_timings.py consumers $((base + 4))
  show_peaks
  echo "  the node's memory budget is 512 MiB"
}

for part in ${ONLY:-writes latency publish memory}; do
  case $part in
    writes) writes ;;
    latency) latency ;;
    publish) publish ;;
    memory) memory ;;
    *) echo "unknown part: $part" >&2 && exit 2 ;;
  esac
  stop_nodes
done
