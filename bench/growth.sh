#!/usr/bin/env bash
# Loads one shard on one node with rows of 1,000 random characters. Then, under a constant load of RATE
# reads and writes per second, five nodes join and the shard is split into 32. Everything is in TMPDIR,
# which needs about four times GIGABYTES. The nodes measure the pauses, and the time of a request
# includes its wait to be sent.
#
#   [GIGABYTES=10] [RATE=1000] bench/growth.sh
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/servers/nodes.sh

binary=$(realpath "${BINARY:-$programs_dir/breccia}")
export BRECCIA_SERVER=127.0.0.1:$((base + 1))

bench() { # PORT FLAG...
  "$binary" bench --target "resp://127.0.0.1:$(($1 + 4))" --json "${@:2}"
}

is_grown() {
  "$binary" split --json | jq -e '.shards == 32 and (.unfinished | length) == 0' &&
    "$binary" nodes --json | jq -e 'length == 6' &&
    "$binary" plan --json | jq -e '(.moves | length) == 0'
} >/dev/null

grow() {
  local records flags=(--memory 1GiB --threads "$threads") began node loader
  records=$(awk -v gigabytes="${GIGABYTES:-10}" 'BEGIN { printf "%d", gigabytes * 1e6 }')
  start_node "$binary" node-1 "$base" --shards 1 --memory 8GiB
  "$binary" split --above never >/dev/null
  bench "$base" --load-only --records "$records" --value-bytes 1000 --connections 8 >/dev/null
  settle
  stop_nodes
  start_node "$binary" node-1 "$base" "${flags[@]}"
  echo "loaded $records rows after $SECONDS s"

  until [ -e "$work/grown" ] || [ ! -e "$work" ]; do
    bench "$base" --no-load --records "$records" --value-bytes 1000 --workload a --distribution uniform \
      --rate "${RATE:-1000}" --warmup 0 --seconds 10 | jq -c '.targets[0].rounds[0]' >>"$work/load.json"
  done &
  loader=$! began=$SECONDS
  pids+=("$loader")
  "$binary" split --to 32 --no-wait >/dev/null
  # The nodes join when there are four shards for each of the first two.
  until "$binary" split --json | jq -e '.shards >= 8' >/dev/null; do sleep 1; done
  for node in 2 3 4 5 6; do
    start_node "$binary" "node-$node" $((base + 10 * node)) "${flags[@]}" --join "127.0.0.1:$((base + 7))"
  done
  until is_grown; do
    [ $((SECONDS - began)) -lt 7200 ] || { "$binary" doctor; exit 1; }
    sleep 2
  done
  touch "$work/grown"
  wait "$loader"
  echo "6 nodes and 32 shards after $((SECONDS - began)) s"

  jq -rs '"\(map(.operations.all.count) | add) requests: \(map(.failed) | add) failed, "
    + "\(map(.missing) | add) found no row, \(map(.unsent) | add) were not sent; the slowest took "
    + "\(map(.operations.all.max_us) | max / 1000 | round) ms \(map(.first_failure | values) | first // "")"' "$work/load.json"
  sed -n 's/.*split a shard.* pause_millis=\([0-9]*\).*/\1/p' "$work"/node-?.log | sort -n |
    awk '{ all[NR] = $1 } END { printf "%d splits paused for %d ms at the median, %d ms at most\n", NR, all[int((NR + 1) / 2)], all[NR] }'
  settle
  # A row has a key of 24 bytes, and three replicas.
  du -sB1 "$work"/node-?/ | awk -v live=$((records * 1024 * 3)) '
    { total += $1; each = each sprintf(" %.1f", $1 / 1e9) }
    END { printf "on disk: %.1f GB, %.2f times the live data; by node:%s\n", total / 1e9, total / live, each }'
  jq -es 'all(.failed + .missing == 0)' "$work/load.json" >/dev/null
}

grow
