#!/usr/bin/env bash
# Measures the commands on hashes, lists, sets and sorted sets on one node.
#
#   tools/bench-collections.sh [TEST...]
#     Compares Breccia with Valkey and Kvrocks in alternating rounds, with 50 connections and no
#     pipelining. All acknowledge a write after an fsync. SET and GET always run.
#
#     TEST            hset, lpush, zadd, hget, zrange (the first ten members) or byscore (ten
#                     members from a random score); default: all
#     ROUNDS=5
#     REQUESTS=30000  the writes in one run; Kvrocks gets half as many, and reads are twice as many
#     SIZE=300        there are SIZE collections of each type, with SIZE members in each hash and
#                     sorted set, and SIZE * SIZE strings; values have 100 bytes
#
#   tools/bench-collections.sh sizes [TYPE...]
#     Compares the latency in collections of 1,000 members and of MEMBERS, on Breccia alone.
#
#     TYPE            hash, list, set or zset; default: all
#     MEMBERS=10000000
#     SAMPLES=500     the calls of each command
#
# BINARY names the binary; the default is the release build.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
tools/setup.sh python3-venv redis-tools:redis-benchmark
. tools/bench-nodes.sh

binary=${BINARY:-${CARGO_TARGET_DIR:-target}/release/breccia}
[ -x "$binary" ] || { echo "bench-collections: build first: make build" >&2; exit 1; }
declare -A ports=([breccia]=$((base + 4)) [valkey]=$((base + 10)) [kvrocks]=$((base + 11)))
start_node "$binary" breccia "$base"

if [ "${1:-}" = sizes ]; then
  tools/interop.sh collection_sizes.py "${ports[breccia]}" "${MEMBERS:-10000000}" "${@:2}"
  exit
fi

. tools/bench-peers.sh
size=${SIZE:-300} requests=${REQUESTS:-30000} value=$(printf '%0100d' 0)
# Values must vary, because Kvrocks skips an HSET that changes nothing.
varying=__rand_int__${value:12}
# redis-benchmark replaces each __rand_int__ with a number below SIZE, padded to twelve digits.
declare -A commands=(
  [set]="set {string:__rand_int__}:__rand_int__ $varying"
  [get]="get {string:__rand_int__}:__rand_int__"
  [hset]="hset hash:__rand_int__ field:__rand_int__ $varying"
  [lpush]="lpush list:__rand_int__ $varying"
  [zadd]="zadd zset:__rand_int__ __rand_int__ member:__rand_int__"
  [hget]="hget hash:__rand_int__ field:__rand_int__"
  [zrange]="zrange zset:__rand_int__ 0 9"
  [byscore]="zrange zset:__rand_int__ __rand_int__ +inf byscore limit 0 10"
)
[ $# -gt 0 ] || set -- hset lpush zadd hget zrange byscore
for test in "$@"; do
  [[ $test =~ ^(hset|lpush|zadd|hget|zrange|byscore)$ ]] || { echo "bench-collections: unknown test: $test" >&2; exit 2; }
done
start_valkey "${ports[valkey]}"
start_kvrocks "${ports[kvrocks]}"

load() { # SERVER
  awk -v size="$size" -v value="$value" '
    function word(text) { printf "$%d\r\n%s\r\n", length(text), text }
    function pad(number) { return sprintf("%012d", number) }
    BEGIN {
      for (key = 0; key < size; key++) {
        printf "*%d\r\n", 1 + 2 * size; word("MSET")
        for (i = 0; i < size; i++) { word("{string:" pad(key) "}:" pad(i)); word(value) }
        printf "*%d\r\n", 2 + 2 * size; word("HSET"); word("hash:" pad(key))
        for (i = 0; i < size; i++) { word("field:" pad(i)); word(value) }
        printf "*%d\r\n", 2 + 2 * size; word("ZADD"); word("zset:" pad(key))
        for (i = 0; i < size; i++) { word(i ""); word("member:" pad(i)) }
      }
    }' | timeout 600 redis-cli -p "${ports[$1]}" --pipe >"$work/load.log" 2>&1 ||
    { echo "bench-collections: cannot load $1: $(head -n 3 "$work/load.log")" >&2; exit 1; }
}

# Prints the test, the server, the rate and the p99 latency.
measure() { # TEST SERVER
  local count=$requests words
  case $1 in get | hget | zrange | byscore) count=$((count * 2)) ;; esac
  [ "$2" != kvrocks ] || count=$((count / 2))
  read -ra words <<<"${commands[$1]}"
  timeout 600 redis-benchmark -p "${ports[$2]}" -c 50 -n "$count" -r "$size" --csv "${words[@]}" \
    2>"$work/benchmark.log" | awk -F'","' -v name="${1^^},$2" 'END { print name "," $2 "," $7 }' ||
    { echo "bench-collections: $1 failed on $2: $(tail -n 1 "$work/benchmark.log")" >&2; exit 1; }
}

servers=(breccia valkey kvrocks)
for server in "${servers[@]}"; do
  echo "loading $server" >&2
  load "$server"
  # The first read of a row is slower.
  for test in get hget zrange; do measure $test "$server" >/dev/null; done
done

for round in $(seq "${ROUNDS:-5}"); do
  for test in set get "$@"; do
    for server in "${servers[@]}"; do measure "$test" "$server" >>"$work/rounds.csv"; done
    tail -n 3 "$work/rounds.csv" | awk -F, -v round="$round" '
      { rates = rates sprintf("  %s %6.0f/s", $2, $3) } END { printf "round %d %-7s%s\n", round, $1, rates }' >&2
  done
done
tools/interop.sh collection_ratios.py <"$work/rounds.csv"
