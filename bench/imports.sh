#!/usr/bin/env bash
# Compares the rate of `breccia import` with that of an older binary, each on its own three nodes.
# The flights are imported from each format into a new table, over the same rows, and over rows of
# which every one has changed. A ratio above 1 means that this build is faster.
#
#   [ROUNDS=3] bench/imports.sh OLD
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/servers/nodes.sh

old=$(realpath "${1:?usage: bench/imports.sh OLD}")
new=$(realpath "${BINARY:-$programs_dir/breccia}")
declare -A binaries=([old]=$old [new]=$new) ports=([old]=$base [new]=$((base + 10)))

breccia() { # BUILD ARGUMENT...
  "${binaries[$1]}" "${@:2}" --server "127.0.0.1:$((${ports[$1]} + 1))" >/dev/null
}

# Prints the milliseconds of each case.
measure() { # BUILD FORMAT
  local case began
  for case in new:first same:first changed:second; do
    began=$(date +%s%N)
    breccia "$1" import flights "$work/${case#*:}.$2" --key '{id}'
    echo "$2 ${case%:*} $1 $((($(date +%s%N) - began) / 1000000))"
  done
  breccia "$1" table drop flights
}

bench/python.sh import_inputs.py "$work" data/flights.csv.zst
for build in old new; do
  start_cluster "${binaries[$build]}" "$build" "${ports[$build]}" --threads "$threads"
done
for round in $(seq "${ROUNDS:-3}"); do
  builds=(old new)
  if ((round % 2 == 0)); then builds=(new old); fi
  for format in csv ndjson parquet; do
    for build in "${builds[@]}"; do measure "$build" "$format"; done
  done
done >"$work/times"
echo "format   rows      old ms   new ms  ratio (medians)"
sort -k4,4n "$work/times" | awk '
  function median(name) { return times[name, int((count[name] + 1) / 2)] }
  { name = $1 " " $2 " " $3; times[name, ++count[name]] = $4; cases[$1 " " $2] }
  END {
    for (name in cases) {
      split(name, part, " ")
      old = median(name " old"); new = median(name " new")
      printf "%-8s %-8s %7d  %7d  %5.2f\n", part[1], part[2], old, new, old / new
    }
  }' | sort
