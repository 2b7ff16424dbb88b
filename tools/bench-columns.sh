#!/usr/bin/env bash
# Measures a repeated sum over 3, 10 and 30 million rows on one node with --memory 256MiB, and
# compares it with DuckDB's. Then measures how much the cached columns of the largest table slow down
# writes to it, in alternating rounds with an empty cache (after a restart) and with a full one.
#
#   [ROUNDS=5] tools/bench-columns.sh
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/bench-nodes.sh

BRECCIA=$(realpath "${CARGO_TARGET_DIR:-target}/release/breccia")
export BRECCIA BRECCIA_SERVER=127.0.0.1:$((base + 1))
rows=30000000

start() { start_node "$BRECCIA" node "$base" --memory 256MiB; }
sum() { "$BRECCIA" sql 'select sum(v) from redis' >/dev/null 2>&1; }
set_keys() { # COUNT
  redis-benchmark -p $((base + 4)) --csv -c 50 -n "$1" -r "$rows" set __rand_int__ '{"v":1}' 2>/dev/null
}
write() { # LABEL
  set_keys 200000 | awk -F'","' -v label="$1" 'END { print label, $2 }' >>"$work/rates"
}

start
tools/interop.sh large_sum.py small 3000000
tools/interop.sh large_sum.py medium 10000000
tools/interop.sh large_sum.py redis "$rows"
echo "  cached columns on disk: $(du -sm "$work/node/scratch" | cut -f 1) MiB"
show_peaks
set_keys 1000 >/dev/null
began=$(date +%s%N)
sum
echo "  after 1,000 scattered writes: $((($(date +%s%N) - began) / 1000000)) ms"
settle

# Both measurements follow a restart and a scan of all rows. Only the SQL query caches columns.
for _ in $(seq "${ROUNDS:-5}"); do
  for cache in empty full; do
    stop_nodes
    start
    if [ $cache = full ]; then sum; else "$BRECCIA" reduce redis sum:i64 --field v >/dev/null 2>&1; fi
    write $cache
  done
done
python3 - "$work/rates" <<'PYTHON'
import statistics, sys
rates = {"empty": [], "full": []}
for line in open(sys.argv[1]):
    cache, rate = line.split()
    rates[cache].append(float(rate))
for cache, of in rates.items():
    print(f"writes/s, cache {cache}: {statistics.median(of):.0f} ({min(of):.0f} to {max(of):.0f})")
print(f"ratio: {statistics.median(rates['full']) / statistics.median(rates['empty']):.3f}")
PYTHON
