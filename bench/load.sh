#!/usr/bin/env bash
# Compares this build with an older binary, which take turns on one new node each: `redis-cli --pipe`
# with values of 1 kB, and `breccia import` of short rows. Ten seconds after an import, it also
# measures uniform point reads. If OLD is empty or omitted, only this build runs.
#
#   [ROUNDS=3] [ROWS=30000000] bench/load.sh [OLD [pipe | import]]
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/servers/nodes.sh

built=$(realpath "${BINARY:-$programs_dir/breccia}")
declare -A binaries=([old]=${1:+$(realpath "$1")} [new]=$built)
values=300000 rows=${ROWS:-30000000}

# Runs a command, and prints how many of COUNT items it has handled per second.
rate() { # COUNT COMMAND...
  local began
  began=$(date +%s%N)
  "${@:2}" >/dev/null
  echo $(($1 * 1000000000 / ($(date +%s%N) - began)))
}

discard_node() {
  stop_nodes
  rm -r "$work/node"
}

pipe() { # BUILD
  start_node "${binaries[$1]}" node "$base" --memory 1GiB
  echo "pipe,$1,$(rate $values redis-cli -p $((base + 4)) --pipe <"$work/commands")"
  discard_node
}

import() { # BUILD
  start_node "${binaries[$1]}" node "$base" --memory 256MiB
  echo "import,$1,$(rate "$rows" "${binaries[$1]}" import redis "$work/rows.parquet" --key '{id}' \
    --server "127.0.0.1:$((base + 1))")"
  sleep 10
  redis-benchmark -p $((base + 4)) --csv -c 50 -n 200000 -r "$rows" get __rand_int__ 2>/dev/null |
    awk -F'","' -v name="reads,$1" 'END { print name "," $2 }'
  discard_node
}

bench/python.sh load_inputs.py "$work" $values "$rows"
for round in $(seq "${ROUNDS:-3}"); do
  builds=(old new)
  if ((round % 2 == 0)); then builds=(new old); fi
  [ -n "${1:-}" ] || builds=(new)
  for test in ${2:-pipe import}; do
    for build in "${builds[@]}"; do "$test" "$build"; done
  done
done >"$work/rates"
awk -F, '{ rates[$1 "," $2] = rates[$1 "," $2] " " $3 } END { for (name in rates) print name ", per second:" rates[name] }' \
  "$work/rates" | sort
