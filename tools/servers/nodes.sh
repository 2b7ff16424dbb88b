# Benchmarks and comparisons source this file: a directory and processes that are cleaned up on
# exit, and three-node clusters on the loopback interface.

work=$(mktemp -d)
pids=()
stop() {
  for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
  wait 2>/dev/null || true
  rm -rf "$work"
}
trap stop EXIT

base=${FIRST_PORT:-$((20000 + RANDOM % 10000))}
threads=$((($(nproc) + 2) / 3)) # for each of three nodes that share the cores

# start_cluster BINARY NAME PORT FLAG...: node I has the folder $work/NAME-I, HTTP at PORT + I, and
# the Redis protocol at PORT + 3 + I. Returns when every shard has three replicas, and leaders are spread.
# If $postgres_base is set, node I also has the PostgreSQL protocol at that port + I.
start_cluster() {
  local binary=$1 name=$2 port=$3 join=() i
  for i in 1 2 3; do
    "$binary" serve --data "$work/$name-$i" --http "127.0.0.1:$((port + i))" \
      --resp "127.0.0.1:$((port + 3 + i))" --peer "127.0.0.1:$((port + 6 + i))" "${@:4}" "${join[@]}" \
      ${postgres_base:+--postgres "127.0.0.1:$((postgres_base + i))"} >"$work/$name-$i.log" 2>&1 &
    pids+=($!)
    join=(--join "127.0.0.1:$((port + 7))")
  done
  for _ in $(seq 300); do
    "$binary" shards --json --server "127.0.0.1:$((port + 1))" 2>/dev/null | python3 -c '
import json, sys
shards = json.load(sys.stdin)
whole = all(len(s["replicas"]) == 3 and all(r["lag"] == 0 for r in s["replicas"]) for s in shards)
leaders = [s["leader"] for s in shards if s["name"] != "meta"]
counts = [leaders.count(n) for n in set(leaders)]
sys.exit(not (whole and len(counts) == 3 and max(counts) - min(counts) <= 1))' 2>/dev/null && return
    sleep 0.3
  done
  echo "the cluster did not form:" >&2
  tail -n 5 "$work/$name"-?.log >&2
  exit 1
}

# start_node BINARY NAME PORT FLAG...: starts a single node with the ports of start_cluster's first
# node, and returns when it is ready.
start_node() {
  local binary=$1 name=$2 port=$3
  "$binary" serve --data "$work/$name" --http "127.0.0.1:$((port + 1))" \
    --resp "127.0.0.1:$((port + 4))" --peer "127.0.0.1:$((port + 7))" "${@:4}" >"$work/$name.log" 2>&1 &
  pids+=($!)
  for _ in $(seq 600); do
    sleep 0.1
    if grep -qsx ready "$work/$name.log"; then return; fi
  done
  tail -n 5 "$work/$name.log" >&2
  exit 1
}

stop_nodes() {
  kill "${pids[@]}"
  wait "${pids[@]}"
  pids=()
}

# Waits until no node's tables have changed for 45 seconds. A node needs up to 40 seconds to notice
# that a shard is idle, and may then compact all of it.
settle() {
  local before='' tables changed_at=$SECONDS
  for _ in $(seq 720); do
    # A compaction may remove a file while it is being listed.
    tables=$(find "$work"/*/db -name '*.sst' -printf '%p %s\n' 2>/dev/null | sort || true)
    if [ "$tables" != "$before" ]; then changed_at=$SECONDS; fi
    if [ $((SECONDS - changed_at)) -ge 45 ]; then sync && return; fi
    before=$tables
    sleep 5
  done
  echo "compactions did not settle within an hour" >&2
  exit 1
}

show_peaks() {
  printf '  peak resident memory in MiB:'
  for pid in "${pids[@]}"; do awk '/^VmHWM/ { printf " %d", $2 / 1024 }' "/proc/$pid/status"; done
  echo
}

# Prints one line for bench/python/ratios.py: the test, the server, the rate and the p99 latency.
redis_benchmark() { # SERVER PORT TEST PIPELINE REQUESTS
  redis-benchmark -h 127.0.0.1 -p "$2" -t "$3" -P "$4" -n "$5" -c 50 -d 100 -r 1000000 --csv 2>/dev/null |
    awk -F'","' -v name="${3^^} with $4 in flight,$1" 'END { print name "," $2 "," $7 }'
}

addresses() { # FIRST PORT
  printf '127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d' "$1" $(($1 + 1)) $(($1 + 2))
}
