#!/usr/bin/env bash
# Measures the cost of TLS between nodes. Two three-node clusters, one with TLS and one without,
# take writes at the same time from clients without TLS.
#
#   tools/bench-tls.sh [rounds] [seconds]      default: 9 rounds of 4 seconds
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/bench-nodes.sh

rounds=${1:-9}
seconds=${2:-4}
binary=$(realpath "${CARGO_TARGET_DIR:-target}/release/breccia")

start_cluster "$binary" plain "$base" --memory 512MiB --threads "$threads"
start_cluster "$binary" tls $((base + 10)) --memory 512MiB --threads "$threads"
"$binary" secure mixed --server "127.0.0.1:$((base + 11))"
sleep 20 # until the last connection in plain text has been replaced

load() { # FIRST PORT
  "$binary" bench --target "resp+cluster://$(addresses "$1")" --workload w --connections 100 \
    --records 100000 --rounds "$rounds" --seconds "$seconds" --distribution uniform --json
}
load $((base + 4)) >"$work/plain.json" &
load $((base + 14)) >"$work/tls.json"
wait $!

python3 - "$work/plain.json" "$work/tls.json" <<'PYTHON'
import json, statistics, sys
plain, tls = ([r["ops_per_second"] for r in json.load(open(file))["targets"][0]["rounds"]] for file in sys.argv[1:])
ratio = statistics.median(one / other for one, other in zip(tls, plain))
print(f"writes/s: plain {statistics.median(plain):.0f}, TLS {statistics.median(tls):.0f}, ratio {ratio:.2f}")
PYTHON
