#!/usr/bin/env bash
# Measures how Breccia grows. Everything is in TMPDIR.
#
#   [GIGABYTES=10] [RATE=1000] tools/bench-growth.sh
#     Loads one shard on one node with rows of 1,000 random characters. Then, under a
#     constant load of RATE reads and writes per second, five nodes join and the shard is split into
#     32. This needs about four times GIGABYTES of disk space.
#
#   [ROWS=100000000] [ROUNDS=5] [DATA=DIRECTORY] tools/bench-growth.sh reads
#     Compares uniform point reads of ROWS rows with those of three million, in alternating rounds.
#     Both nodes have 256 MiB of memory, and values have 100 bytes. The files are locked in the page
#     cache, which needs 10 GB of memory and the permission to lock it. The rows in DATA are kept for
#     the next run.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/bench-nodes.sh

binary=$(realpath "${BINARY:-${CARGO_TARGET_DIR:-target}/release/breccia}")
export BRECCIA_SERVER=127.0.0.1:$((base + 1))

bench() { # PORT FLAG...
  "$binary" bench --target "resp://127.0.0.1:$(($1 + 4))" --json "${@:2}"
}

compare_reads() {
  local data=${DATA:-$work/data} sizes=(3000000 "${ROWS:-100000000}") rates rows port
  mkdir -p "$data"
  for rows in "${sizes[@]}"; do
    mkdir -p "$data/$rows"
    ln -s "$(realpath "$data/$rows")" "$work/$rows"
    [ ! -e "$data/$rows.loaded" ] || continue
    echo "loading $rows rows" >&2
    start_node "$binary" "$rows" "$base" --memory 8GiB --fsync never
    bench "$base" --load-only --records "$rows" --connections 8 >/dev/null
    settle
    stop_nodes
    touch "$data/$rows.loaded"
  done
  for port in 0 1; do start_node "$binary" "${sizes[port]}" $((base + 10 * port)) --memory 256MiB; done
  settle
  # Some virtual machines evict pages that were not used for seconds, even if memory is free.
  vmtouch -q -l -m 1G "$data"/*/db/*.sst &
  pids+=($!)
  cat "$data"/*/db/*.sst >/dev/null
  kill -0 "${pids[-1]}" 2>/dev/null || { echo "bench-growth: cannot lock the files in memory; see ulimit -l" >&2; exit 1; }
  for round in $(seq "${ROUNDS:-5}"); do
    rates=()
    for port in 0 1; do
      rates+=("$(bench $((base + 10 * port)) --no-load --records "${sizes[port]}" --workload c \
        --distribution uniform --warmup 3 --seconds 7 |
        jq -e '.targets[0].rounds[0] | select(.failed + .missing == 0) | .ops_per_second')")
    done
    awk -v round="$round" -v few="${rates[0]}" -v many="${rates[1]}" \
      'BEGIN { printf "round %d: %.0f/s and %.0f/s, ratio %.2f\n", round, few, many, many / few }'
  done
  kill "${pids[-1]}"
  unset 'pids[-1]'
  du -sh "$data"/*/
  show_peaks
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

case ${1:-} in
  '') grow ;;
  reads) compare_reads ;;
  *) echo "bench-growth: the only mode is reads" >&2 && exit 2 ;;
esac
