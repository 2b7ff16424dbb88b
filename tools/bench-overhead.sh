#!/usr/bin/env bash
# Measures small differences in the cost of a request: between the release build with and without
# statistics or, if OLD names a binary, between the release build and that binary.
# All nodes run on one processor and both load generators on another, at the same time, so a
# disturbance of the machine affects both sides alike. The result is the number of requests per
# second of the nodes' processor time. Each round starts new nodes, in alternating order.
#
#   [OLD=BINARY] [NODES=3] tools/bench-overhead.sh [rounds]      default: one node, 20 rounds
set -euo pipefail
declare -A binary nodes port
[ -z "${OLD:-}" ] || binary[old]=$(realpath "$OLD")
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/bench-nodes.sh

binary[new]=$(realpath "${CARGO_TARGET_DIR:-target}/release/breccia")
: "${binary[old]:=${binary[new]}}"
port=([new]=$base [old]=$((base + 10)))
case ${NODES:=1} in
  1) start=start_node ;;
  3) start=start_cluster ;;
  *) echo "NODES must be 1 or 3" >&2 && exit 2 ;;
esac

# The processor time of one side's nodes, in seconds. Linux derives a process's clock from its ID.
used() {
  python3 -c 'import sys, time
print(sum(time.clock_gettime(~int(pid) << 3 | 2) for pid in sys.argv[1].split()))' "${nodes[$1]}"
}

load() { # SIDE PROTOCOL WORKLOAD PIPELINE OPTION...
  local target=$((port[$1] + 1))
  [ "$2" != resp ] || target=$((port[$1] + 4))
  taskset -c 1 "${binary[new]}" bench --target "$2://127.0.0.1:$target" --workload "$3" --pipeline "$4" \
    --connections 50 --distribution uniform --warmup 0 --seconds 3 --json "${@:5}"
}

measure() { # SIDE PROTOCOL WORKLOAD PIPELINE
  local before
  before=$(used "$1")
  load "$@" --no-load >"$work/$1.json"
  jq -r --arg name "${*:2},$1" --argjson before "$before" --argjson after "$(used "$1")" \
    '.targets[0].rounds[0] | "\($name),\(.operations.all.count / ($after - $before))"' "$work/$1.json"
}

prepare() { # SIDE
  local pid
  # The place of a binary in physical memory affects its speed, so each round uses a new copy.
  cp "${binary[$1]}" "$work/$1-binary"
  if [ "$1" = old ] && [ -z "${OLD:-}" ]; then
    BRECCIA_BENCH_WITHOUT_STATISTICS=1 $start "$work/$1-binary" "$1" "${port[$1]}"
  else
    $start "$work/$1-binary" "$1" "${port[$1]}"
  fi
  nodes[$1]=${pids[*]: -NODES}
  for protocol in resp grpc; do load "$1" $protocol c 16 --load-only >/dev/null; done
  for pid in ${nodes[$1]}; do taskset -apc 0 "$pid" >/dev/null; done
}

has_busy_keys() { # SIDE
  "${binary[new]}" stats --json --server "127.0.0.1:$((port[$1] + 1))" | jq '.busiest | length > 0'
}

sides=(new old)
for _ in $(seq "${1:-20}"); do
  sides=("${sides[1]}" "${sides[0]}")
  for side in "${sides[@]}"; do prepare "$side"; done
  sync
  for test in {"resp c "{1,16},{grpc,grpc+unary}" c 1","resp w "{1,16},{grpc,grpc+unary}" w 1"}; do
    read -ra arguments <<<"$test"
    measure "${sides[0]}" "${arguments[@]}" &
    measure "${sides[1]}" "${arguments[@]}"
    wait $!
  done
  if [ -z "${OLD:-}" ] && [ "$(has_busy_keys new) $(has_busy_keys old)" != "true false" ]; then
    echo "statistics are not on for one side and off for the other" >&2
    exit 1
  fi
  stop_nodes
  rm -r "${work:?}"/*
done >"$work/.rounds.csv"
tools/interop.sh overhead.py <"$work/.rounds.csv"
