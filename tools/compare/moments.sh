#!/usr/bin/env bash
# Sends the same seeded random commands to a node and to Valkey, with backups and splits in between,
# and ends with FLUSHALL. Then restores the database to moments along the way, and compares each
# result with what Valkey held then.
#
#   MOMENTS=40   the number of moments
#   SEED=N       default: the time
#   BINARY=path  default: the release build
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh
tools/build/setup.sh python3-venv redis-tools:redis-cli
. tools/servers/nodes.sh
. tools/servers/valkey-kvrocks.sh

BRECCIA=$(realpath "${BINARY:-$programs_dir/breccia}")
export BRECCIA BRECCIA_SERVER=127.0.0.1:$((base + 1))
export BRECCIA_BACKUP_URL=$work/backups BRECCIA_BACKUP_KEY=none

start_node "$BRECCIA" node "$base" --shards 2
start_valkey $((base + 10))
tools/interop.sh moments_compare.py $((base + 4)) $((base + 10))
