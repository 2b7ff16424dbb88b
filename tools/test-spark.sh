#!/usr/bin/env bash
# Exchanges Parquet files between a node and PySpark, which needs Java 17 or later.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/bench-nodes.sh

BRECCIA=$(realpath "${CARGO_TARGET_DIR:-target}/release/breccia")
export BRECCIA BRECCIA_SERVER=127.0.0.1:$((base + 1))
start_node "$BRECCIA" node "$base"
tools/interop.sh spark.py
