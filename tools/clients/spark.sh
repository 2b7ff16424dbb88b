#!/usr/bin/env bash
# Exchanges Parquet files between a node and PySpark, which needs Java 17 or later.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh
. tools/servers/nodes.sh

BRECCIA=$(realpath "${BINARY:-$programs_dir/breccia}")
export BRECCIA BRECCIA_SERVER=127.0.0.1:$((base + 1))
start_node "$BRECCIA" node "$base"
tools/interop.sh spark.py
