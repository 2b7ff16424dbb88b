#!/usr/bin/env bash
# Copies seeded tables by export and import, by backup and restore, and through a change feed, while
# data expires and the commands are killed. Compares each copy with a model.
#
#   ROUNDS=24    the number of tables; four cover all kinds
#   SEED=N       of the first round, and one more for each further round; default: the time
#   NODES=3      or 1
#   BINARY=path  default: the quick build
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh
tools/build/setup.sh python3-venv
. tools/servers/nodes.sh

BRECCIA=$(realpath "${BINARY:-${CARGO_TARGET_DIR:-target}/quick/breccia}")
export BRECCIA BRECCIA_SERVER=127.0.0.1:$((base + 1))
export BRECCIA_BACKUP_URL=$work/backups BRECCIA_BACKUP_KEY=none
seed=${SEED:-$(date +%s)}
echo "round-trip: SEED=$seed"

start=start_cluster
[ "${NODES:-3}" != 1 ] || start=start_node
$start "$BRECCIA" node "$base" --shards 3 --memory 256MiB --threads "$threads"
tools/interop.sh round_trip.py $((base + 4)) --seed "$seed" --rounds "${ROUNDS:-24}"
