#!/usr/bin/env bash
# Measures small differences in the cost of a request between the release build and an older binary.
# Both nodes run on one processor and both load generators on another, all at the same time, so a
# disturbance of the machine affects both builds alike. The result is the number of requests per
# second of a node's processor time. Each round starts new nodes, in alternating order.
#
#   tools/bench-overhead.sh OLD_BINARY [rounds]      default: 20 rounds
set -euo pipefail
declare -A binary pid port
binary[old]=$(realpath "${1:?usage: tools/bench-overhead.sh OLD_BINARY [rounds]}")
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/bench-nodes.sh

binary[new]=$(realpath "${CARGO_TARGET_DIR:-target}/release/breccia")
port=([new]=$base [old]=$((base + 10)))

# The processor time of a node, in clock ticks.
used() { awk '{ print $14 + $15 }' "/proc/${pid[$1]}/stat"; }

load() { # BUILD PROTOCOL WORKLOAD PIPELINE OPTION...
  local target=$((port[$1] + 1))
  [ "$2" != resp ] || target=$((port[$1] + 4))
  taskset -c 1 "${binary[new]}" bench --target "$2://127.0.0.1:$target" --workload "$3" --pipeline "$4" \
    --connections 50 --distribution uniform --warmup 0 --seconds 2 --json "${@:5}"
}

measure() { # BUILD PROTOCOL WORKLOAD PIPELINE
  local before
  before=$(used "$1")
  load "$@" --no-load >"$work/$1.json"
  jq -r --arg name "${*:2},$1" --argjson ticks $(($(used "$1") - before)) --argjson hertz "$(getconf CLK_TCK)" \
    '.targets[0].rounds[0] | "\($name),\(.operations.all.count / $ticks * $hertz)"' "$work/$1.json"
}

builds=(new old)
for _ in $(seq "${2:-20}"); do
  builds=("${builds[1]}" "${builds[0]}")
  for build in "${builds[@]}"; do
    # The place of a binary in physical memory affects its speed, so each round uses a new copy.
    cp "${binary[$build]}" "$work/$build-binary"
    start_node "$work/$build-binary" "$build" "${port[$build]}"
    pid[$build]=${pids[-1]}
    for protocol in resp grpc; do load "$build" $protocol c 16 --load-only >/dev/null; done
    taskset -apc 0 "${pid[$build]}" >/dev/null
  done
  sync
  for test in {"resp c "{1,16},{grpc,grpc+unary}" c 1","resp w "{1,16},{grpc,grpc+unary}" w 1"}; do
    read -ra arguments <<<"$test"
    measure "${builds[0]}" "${arguments[@]}" &
    measure "${builds[1]}" "${arguments[@]}"
    wait $!
  done
  stop_nodes
  rm -r "${work:?}"/*
done | tools/interop.sh overhead.py
