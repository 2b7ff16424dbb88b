#!/usr/bin/env bash
# Compares repeated queries over a million JSON rows of 100 bytes with DuckDB's on a native table, on
# one node and on three.
#
#   bench/questions.sh
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/env.sh
. tools/servers/nodes.sh

binary=$(realpath "${BINARY:-$programs_dir/breccia}")
python3 - "$work/rows.ndjson" <<'PYTHON'
import sys
with open(sys.argv[1], "w") as out:
    for i in range(1_000_000):
        row = f'{{"id":{i},"g":{i * 7919 % 10_000},"h":{i % 10},"v":{i * 37 % 1_009},"f":{i % 317}.{i % 100:02},"pad":"'
        out.write(row + "abcdefghijklmnopqrstuvwxyz"[i % 7:].ljust(98 - len(row), "x")[:98 - len(row)] + '"}\n')
PYTHON

export BRECCIA_SERVER=127.0.0.1:$((base + 1))
repeat_queries() { # node | cluster
  echo "$1:"
  "start_$1" "$binary" node "$base" --memory 1GiB
  "$binary" import rows "$work/rows.ndjson" --key '{id}' >/dev/null
  tools/interop.sh bench/questions.py "$BRECCIA_SERVER" "$work/rows.ndjson"
}
repeat_queries node
stop_nodes
repeat_queries cluster
