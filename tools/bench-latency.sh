#!/usr/bin/env bash
# Writes 2,000 values of 1 kB per second to three nodes, and compares the worst p99 latency of any
# five seconds with the median one. The budget is small enough that the shards flush during the run.
#
#   [BINARY=path] [MEMORY=1GiB] [EVICT=1] tools/bench-latency.sh [seconds]      default: 300
#
# Some virtual machines pause while their host takes back the memory of a large page cache. EVICT=1
# avoids that by dropping the nodes' finished files from the cache every second.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/bench-nodes.sh

built=$(realpath "${CARGO_TARGET_DIR:-target}/release/breccia")
start_cluster "${BINARY:-$built}" node "$base" --memory "${MEMORY:-1GiB}" --threads "$threads"
evict() {
  while sleep 1; do
    # A compaction may remove a file at any time.
    find "$work" \( -name '*.sst' -o -name '*.blob' \) -newermt '-3 seconds' ! -newermt '-1 seconds' \
      -exec dd if={} iflag=nocache count=0 status=none \; 2>/dev/null || true
  done
}
if [ -n "${EVICT:-}" ]; then
  evict &
  pids+=($!)
fi
"$built" bench --target "resp+cluster://$(addresses $((base + 4)))" --workload w --no-load \
  --records 10000000 --value-bytes 1000 --connections 64 --rate 2000 \
  --warmup 0 --seconds 5 --rounds $((${1:-300} / 5)) --json >"$work/report.json"
jq --raw-output '
  .targets[0].rounds
  | (map(.operations.all.p99_us / 100 | round / 10)) as $p99
  | ($p99 | sort | .[length / 2 | floor]) as $median
  | "p99 of each 5 s, in ms: \($p99 | join(" "))",
    "failed: \(map(.failed) | add), never sent: \(map(.unsent) | add)",
    "worst \($p99 | max) ms, median \($median) ms, ratio \(($p99 | max) / $median * 10 | round / 10)"
' "$work/report.json"
