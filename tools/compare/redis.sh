#!/usr/bin/env bash
# Sends the same seeded random commands to database 9 of a node and of Redis 7.0, in RESP2 and RESP3,
# and compares the replies and the resulting contents. Then compares the results of generated Lua programs.
#
#   tools/compare/redis.sh [PROFILE...] [FAMILY...] | lua
#
#   PROFILE      small, large or ranks; default: all
#   FAMILY       key (includes SORT), hash, list, set, zset, stream, geo or dump; default: all
#   lua          only the Lua programs, which a PROFILE or FAMILY omits
#   PROGRAMS=N   the number of Lua programs; default: 100000
#   RECORD=path  saves the programs and Redis's replies, as in crates/state/lua/tests/generated.txt
#   STEPS=10000  the steps in each protocol for `small`; the other profiles take 30% of that
#   SEED=N       default: the time
#   LIMIT=40     the number of classes of differences that ends the run; each is printed once
#   NODES=1      with 3, the commands go to a node that does not lead the database's shard at first
#   BINARY=path  default: the release build; `redis` compares Redis with itself, to test this tool
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh
tools/build/setup.sh python3-venv redis-server:redis-server redis-tools:redis-cli
. tools/servers/nodes.sh

binary=${BINARY:-$programs_dir/breccia}
[ "$binary" = redis ] || [ -x "$binary" ] || { echo "redis-compare: build first: make build" >&2; exit 1; }
redis-server --version | grep -q ' v=7\.0\.' || { echo "redis-compare: needs redis-server 7.0" >&2; exit 1; }

start_redis() { # PORT FLAG...
  # SORT ALPHA depends on the locale, and the precision of timeouts on `hz`.
  LC_ALL=C redis-server --port "$1" --bind 127.0.0.1 --dir "$work" --save "" --hz 500 "${@:2}" \
    >"$work/redis-$1.log" 2>&1 &
  pids+=($!)
  for _ in $(seq 100); do
    if grep -qs 'Ready to accept' "$work/redis-$1.log"; then return; fi
    sleep 0.1
  done
  tail -n 5 "$work/redis-$1.log" >&2
  exit 1
}

port=$((base + 4))
start_redis $((base + 10))
if [ "$binary" = redis ]; then
  # Other encodings expose comparisons that depend on an order that Redis does not promise.
  start_redis "$port" --hash-max-listpack-entries 0 --set-max-intset-entries 0 --stream-node-max-entries 3
elif [ "${NODES:-1}" = 1 ]; then
  start_node "$binary" node "$base"
else
  start_cluster "$binary" node "$base" --threads "$threads"
  port=$(redis-cli -p "$port" --json cluster slots | python3 -c '
import json, sys
print(next(nodes[1][1] for first, last, *nodes in json.load(sys.stdin) if first <= 9 * 1024 <= last))')
fi

compare() { # SCRIPT ARGUMENT...
  tools/interop.sh "$1" "$port" $((base + 10)) "${@:2}" && return
  grep -sh -A 3 -E 'panicked| ERROR ' "$work"/node*.log | head -n 40 >&2 || true
  status=1
}

status=0
if [ "$*" != lua ]; then compare redis_compare.py "$@"; fi
if [ "${*:-lua}" = lua ]; then compare lua_compare.py; fi
exit "$status"
