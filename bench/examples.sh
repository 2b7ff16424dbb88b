#!/usr/bin/env bash
# Measures each system in `examples` with its whole sample, on three nodes in one process. Then runs
# the same workload on DuckDB and SQLite, each in a single process without replicas or a network.
# Measurement starts 20 seconds after the load, and latencies are medians over ten seconds of calls.
#
#   bench/examples.sh [FOLDER [SYSTEM...]]     FOLDER: HTML pages for the archive; default /usr/share/doc
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh

export PAGES=${1:-/usr/share/doc}
shift || true
systems=("$@")
[ ${#systems[@]} != 0 ] || systems=(price-history html-archive metrics crawl-scheduler facets)
built=$(realpath "$programs_dir")
declare -A samples=([price-history]=prices [html-archive]=pages [metrics]=events [crawl-scheduler]=urls [facets]=products)
work=$(mktemp -d)
pid=
stop() {
  [ -z "$pid" ] || { kill "$pid" 2>/dev/null && wait "$pid" 2>/dev/null || true; }
  rm -rf "$work"
}
trap stop EXIT

python=$breccia_cache/peers/bin/python
[ -x "$python" ] || python3 -m venv "$breccia_cache/peers"
"$python" -c 'import duckdb, zstandard' 2>/dev/null || "$breccia_cache/peers/bin/pip" install -q duckdb zstandard

for system in "${systems[@]}"; do
  base=$((20000 + RANDOM % 10000))
  server=127.0.0.1:$base,127.0.0.1:$((base + 10)),127.0.0.1:$((base + 20))
  "$built/$system" dev --nodes 3 --sample "${samples[$system]}" --data "$work/$system" --http "127.0.0.1:$base" \
    --resp "127.0.0.1:$((base + 31))" --peer "127.0.0.1:$((base + 1))" >"$work/out" 2>"$work/log" &
  pid=$!
  until grep -qs '^ready' "$work/out"; do
    kill -0 "$pid" 2>/dev/null || { cat "$work/log" >&2; exit 1; }
    sleep 0.2
  done
  sleep 20 # Let RocksDB compact the loaded rows.
  echo "== $system: $(grep '^loaded' "$work/log")"
  "$built/systems" "$system" --server "$server"
  mkdir "$work/peers"
  "$python" bench/examples.py "$system" "$built/$system" "127.0.0.1:$base" "$work/peers"
  kill "$pid"
  wait "$pid" 2>/dev/null || true
  pid=
  rm -rf "${work:?}"/*
done
