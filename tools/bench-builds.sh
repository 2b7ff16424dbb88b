#!/usr/bin/env bash
# Compares the release build with an older binary. Both nodes are under load at the same time, so a
# disturbance of the machine affects both alike. They share the processors, so the ratio reflects
# the processor time per request rather than the time spent waiting.
#
#   tools/bench-builds.sh OLD_BINARY [rounds]      default: 5 rounds
set -euo pipefail
old=$(realpath "${1:?usage: tools/bench-builds.sh OLD_BINARY [rounds]}")
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/bench-nodes.sh

new=$(realpath "${CARGO_TARGET_DIR:-target}/release/breccia")
start_node "$new" new "$base"
start_node "$old" old $((base + 10))

measure() { # SERVER FIRST_PORT PROTOCOL WORKLOAD PIPELINE OPTION...
  local port=$(($2 + 1))
  [ "$3" != resp ] || port=$(($2 + 4))
  "$new" bench --target "$3://127.0.0.1:$port" --workload "$4" --pipeline "$5" --connections 50 \
    --distribution uniform --seconds 2 --json "${@:6}"
}

both() { # PROTOCOL WORKLOAD PIPELINE OPTION...
  measure new "$base" "$@" >"$work/new.json" &
  measure old $((base + 10)) "$@" >"$work/old.json"
  wait $!
}

both resp c 1 --load-only
both grpc c 1 --load-only
for _ in $(seq "${2:-5}"); do
  for test in "resp "{w,c}" "{1,16} {grpc,grpc+unary}" "{w,c}" 1"; do
    read -ra arguments <<<"$test"
    both "${arguments[@]}" --no-load
    for server in new old; do
      jq -r --arg name "$test,$server" '.targets[0].rounds[0]
        | "\($name),\(.ops_per_second),\(.operations.all.p99_us / 1000)"' "$work/$server.json"
    done
  done
done | tools/interop.sh ratios.py
