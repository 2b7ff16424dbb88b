#!/usr/bin/env bash
# Measures a repeated sum over 3, 10 and 30 million rows on one node with --memory 256MiB, and
# compares it with DuckDB's. Then measures how much the cached columns of the largest table slow down
# writes to it. Two nodes with that table take writes at the same time, so that they share the noise
# of the machine. One has a full cache and the other an empty one, and they swap roles in each round.
#
#   [ROUNDS=6] tools/bench-columns.sh
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/bench-nodes.sh

BRECCIA=$(realpath "${CARGO_TARGET_DIR:-target}/release/breccia")
export BRECCIA BRECCIA_SERVER=127.0.0.1:$((base + 1))
rows=30000000

# The nodes are numbered 0 and 1.
port() { echo $((base + 10 * $1)); }
start() { start_node "$BRECCIA" "node-$1" "$(port "$1")" --memory 256MiB "${@:2}"; }
on() { "$BRECCIA" "${@:2}" --server "127.0.0.1:$(($(port "$1") + 1))" >/dev/null 2>&1; }
sum() { on "$1" sql 'select sum(v) from redis'; }
set_keys() { # NODE COUNT
  redis-benchmark -p $(($(port "$1") + 4)) --csv -c 50 -n "$2" -r "$rows" set __rand_int__ '{"v":1}' 2>/dev/null
}
ticks() { awk '{ print $14 + $15 }' "/proc/${pids[$1]}/stat"; }
write() { # NODE; prints the rate and the processor time
  local before rate
  before=$(ticks "$1")
  rate=$(set_keys "$1" 200000 | awk -F'","' 'END { print $2 }')
  echo "$rate $(($(ticks "$1") - before))"
}

start 0
tools/interop.sh large_sum.py small 3000000
tools/interop.sh large_sum.py medium 10000000
tools/interop.sh large_sum.py redis "$rows"
echo "  cached columns on disk: $(du -sm "$work/node-0/scratch" | cut -f 1) MiB"
show_peaks
set_keys 0 1000 >/dev/null
began=$(date +%s%N)
sum 0
echo "  after 1,000 scattered writes: $((($(date +%s%N) - began) / 1000000)) ms"
start 1
BRECCIA_SERVER=127.0.0.1:$(($(port 1) + 1)) tools/interop.sh large_sum.py redis "$rows" >/dev/null
settle
stop_nodes

# Both nodes have been restarted and have scanned all rows. Only the SQL query caches columns, and
# a node without disk space for queries does not rebuild them.
for round in $(seq "${ROUNDS:-6}"); do
  full=$((round % 2)) empty=$((1 - round % 2))
  start 0 --query-disk $((full == 0 ? 16 : 0))GiB
  start 1 --query-disk $((full == 1 ? 16 : 0))GiB
  on $empty reduce redis sum:i64 --field v &
  sum $full
  wait $!
  write $empty >"$work/empty" &
  write $full >"$work/full"
  wait $!
  paste "$work/full" "$work/empty" >>"$work/rounds"
  stop_nodes
done
python3 - "$work/rounds" <<'PYTHON'
import statistics, sys
rounds = [[float(field) for field in line.split()] for line in open(sys.argv[1])]
for name, column in ("writes/s", 0), ("processor time", 1):
    ratios = [fields[column] / fields[column + 2] for fields in rounds]
    print(f"{name}, full cache / empty cache: {statistics.median(ratios):.3f} ({min(ratios):.3f} to {max(ratios):.3f})")
PYTHON
