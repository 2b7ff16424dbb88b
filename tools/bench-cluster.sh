#!/usr/bin/env bash
# Compares three Breccia nodes with three etcd nodes and with a redis-server with two replicas, all
# on the loopback interface. `breccia bench` drives each of them with 100-byte values, in
# alternating rounds. All of them acknowledge a write after an fsync on a majority; Redis uses
# `appendfsync always` on all three servers and `WAIT 1`. All data directories are on one disk.
#
#   [CONNECTIONS=100] tools/bench-cluster.sh [rounds] [seconds]      default: 3 rounds of 10 seconds
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/bench-nodes.sh

rounds=${1:-3}
seconds=${2:-10}
binary=$(realpath "${CARGO_TARGET_DIR:-target}/release/breccia")

for i in 1 2 3; do
  mkdir "$work/redis-$i"
  replica=()
  if [ "$i" != 1 ]; then replica=(--replicaof 127.0.0.1 $((base + 41))); fi
  redis-server --port $((base + 40 + i)) --bind 127.0.0.1 --dir "$work/redis-$i" --save "" \
    --appendonly yes --appendfsync always --auto-aof-rewrite-percentage 0 "${replica[@]}" \
    >"$work/redis-$i.log" 2>&1 &
  pids+=($!)
done
etcd_peers=$(for i in 1 2 3; do printf 'n%d=http://127.0.0.1:%d,' "$i" $((base + 10 + i)); done)
etcd_pids=()
start_etcd() { # restarts etcd without any data
  for pid in "${etcd_pids[@]}"; do kill "$pid" && wait "$pid" || true; done
  etcd_pids=()
  rm -rf "$work"/etcd-?
  for i in 1 2 3; do start_etcd_node "$i"; done
  for i in 1 2 3; do
    for _ in $(seq 300); do
      curl -sf "http://127.0.0.1:$((base + i))/health" >/dev/null && break
      sleep 0.1
    done
  done
}
start_etcd_node() {
  local i=$1
  etcd --name "n$i" --data-dir "$work/etcd-$i" --log-level error --quota-backend-bytes 8589934592 \
    --listen-client-urls "http://127.0.0.1:$((base + i))" \
    --advertise-client-urls "http://127.0.0.1:$((base + i))" \
    --listen-peer-urls "http://127.0.0.1:$((base + 10 + i))" \
    --initial-advertise-peer-urls "http://127.0.0.1:$((base + 10 + i))" \
    --initial-cluster "${etcd_peers%,}" --initial-cluster-state new >"$work/etcd-$i.log" 2>&1 &
  pids+=($!)
  etcd_pids+=($!)
}
start_etcd
start_cluster "$binary" breccia $((base + 20)) --memory 512MiB --threads "$threads"

for _ in $(seq 300); do
  redis-cli -p $((base + 41)) info replication 2>/dev/null | grep -c 'state=online' | grep -q 2 && break
  sleep 0.1
done

breccia=resp+cluster://$(addresses $((base + 24)))
breccia_grpc=grpc+unary://$(addresses $((base + 21)))
etcd=etcd://$(addresses $((base + 1)))
redis=resp+wait://127.0.0.1:$((base + 41))

compare() { # WORKLOAD TARGET...
  local targets=()
  for target in "${@:2}"; do targets+=(--target "$target"); done
  "$binary" bench "${targets[@]}" --workload "$1" --connections "${CONNECTIONS:-100}" --records 100000 \
    --rounds "$rounds" --seconds "$seconds" --distribution uniform
}
counters() {
  curl -s "http://127.0.0.1:$((base + 21))/metrics" | grep -E '^breccia_log_(commands|entries|fsyncs)_total'
}

compare w "$etcd" "$breccia"
counters
for count in ${CONNECTIONS:-100 300 1000}; do CONNECTIONS=$count compare w "$redis" "$breccia"; done
compare w "$etcd" "$breccia_grpc"
# etcd reads at half its speed after many writes, until it is restarted.
start_etcd
compare c "$etcd" "$breccia"
start_etcd
compare c "$etcd" "$breccia_grpc"
