#!/usr/bin/env bash
# Starts a node and runs the units of Redis 7's own test suite that apply to Breccia. The suite is
# downloaded from Debian's source package into the cache, and is not part of this repository.
# `tools/clients/redis-suite.skip` lists the skipped tests and the reasons.
#
#   [NODES=3] [FEEDS=1] [BINARY=path] tools/clients/redis-suite.sh [unit ...]     default: all units that must pass
#
# The units run in database 9, as they do on a single Redis server. By default, the units on strings
# and keys then run again in database 0, as they do on Redis Cluster.
# With FEEDS, both databases have a change feed.
# With NODES above 1, the nodes form a cluster of processes, and the suite connects to the last one.
# Run unit/tracking there only after other units: while a new cluster settles, tracking clients can
# be told to flush, which that unit does not expect.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh

units=("$@")
spread_units=()
if [ "${#units[@]}" -eq 0 ]; then
  spread_units=(unit/type/string unit/type/incr unit/keyspace unit/expire unit/scan
    unit/hyperloglog unit/protocol unit/bitops unit/bitfield unit/dump unit/type/hash)
  units=("${spread_units[@]}" unit/type/set unit/type/list unit/type/list-2 unit/type/list-3
    unit/type/zset unit/type/stream unit/type/stream-cgroups unit/sort unit/multi unit/pubsub
    unit/scripting unit/functions unit/tracking unit/geo)
fi
binary=${BINARY:-$programs_dir/breccia}
[ -x "$binary" ] || { echo "redis-suite: build first: make build" >&2; exit 1; }
binary=$(realpath "$binary")

suite=$breccia_cache/redis-suite
if [ ! -x "$suite/runtest" ]; then
  tools/build/setup.sh tcl:tclsh xz-utils:xz
  work=$(mktemp -d)
  # Use a separate source list, so that the system's list stays unchanged.
  release=$(. /etc/os-release && echo "$VERSION_CODENAME")
  echo "deb-src [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $release main" >"$work/sources.list"
  mkdir -p "$work/lists/partial"
  options=(-o "Dir::Etc::SourceList=$work/sources.list" -o "Dir::Etc::SourceParts=/dev/null"
    -o "Dir::State::Lists=$work/lists")
  apt-get "${options[@]}" update -qq
  (cd "$work" && apt-get "${options[@]}" source --download-only -qq redis)
  mkdir -p "$work/redis"
  tar -xf "$work"/redis_*.orig.tar.gz -C "$work/redis" --strip-components=1
  rm -rf "$suite"
  mkdir -p "$(dirname "$suite")"
  mv "$work/redis" "$suite"
  rm -rf "$work"
fi
# The suite looks for the programs of its own build; it only ever runs the client.
tools/build/setup.sh redis-tools:redis-cli redis-tools:redis-benchmark
mkdir -p "$suite/src"
for program in redis-cli redis-benchmark redis-server; do
  ln -sf "$(command -v "$program" || command -v redis-cli)" "$suite/src/$program"
done

data=$(mktemp -d)
pids=()
trap 'kill "${pids[@]}" 2>/dev/null; wait; rm -rf "$data"' EXIT
join=()
for node in $(seq "${NODES:-1}"); do
  log=$data/node-$node.log
  : >"$log"
  "$binary" serve --data "$data/node-$node" --http 127.0.0.1:0 --resp 127.0.0.1:0 \
    --peer 127.0.0.1:0 --log warn "${join[@]}" >"$log" 2>&1 &
  pids+=($!)
  until grep -qx ready "$log"; do
    kill -0 $! 2>/dev/null || { echo "redis-suite: a node did not start" >&2; cat "$log" >&2; exit 1; }
    sleep 0.1
  done
  [ "$node" -gt 1 ] || join=(--join "$(sed -n 's/^peer //p' "$log")")
done
port=$(sed -n 's/^resp .*:\([0-9]*\)$/\1/p' "$log")
for table in ${FEEDS:+redis redis:9}; do
  "$binary" table alter "$table" --changes 1h --server "$(sed -n 's/^http //p' "$log")"
done

grep -vE '^(#|$)' tools/clients/redis-suite.skip >"$data/skip"
cp -r "$suite" "$data/suite"
cd "$data/suite"
# The suite coordinates its own processes through a port, which the copy lets the system choose.
# shellcheck disable=SC2016 # The variables are Tcl's.
sed -i -e '/^    set clientport \[find_available_port /c\
    set listener [socket -server accept_test_clients -myaddr 127.0.0.1 0]\
    set clientport [lindex [fconfigure $listener -sockname] 2]' \
  -e '/^    socket -server accept_test_clients /d' tests/test_helper.tcl
# Some tests send a blocking command or UNSUBSCRIBE, and continue on another connection without
# waiting for it. Only a server with one thread sees those in order, so the copy pauses in between.
# shellcheck disable=SC2016
sed -i '/^        if {!$deferred} {$/i\
        if {$deferred && [regexp -nocase {^(b[lrz]|xread|.?unsubscribe)} $method]} {after 50}' \
  tests/support/redis.tcl
# The unit on tracking expects the invalidations of another client's write to arrive at once, so the
# copy pauses after each command of that client. Its cleanup resets an option that Breccia lacks.
# shellcheck disable=SC2016
sed -i -e '/^    set rd_sg \[redis_client\]/c\
    proc pausing {client args} {set reply [$client {*}$args]; after 200; return $reply}\
    set rd_sg [interp alias {} pausing_client {} pausing [redis_client]]' \
  -e '/config set tracking-table-max-keys 1000000$/d' tests/unit/tracking.tcl

run() { # OPTIONS UNIT...
  local arguments
  read -ra arguments <<<"$1 ${SUITE_OPTIONS:-}"
  for unit in "${@:2}"; do arguments+=(--single "$unit"); done
  ./runtest --host 127.0.0.1 --port "$port" --ignore-encoding --ignore-digest --durable \
    --skipfile "$data/skip" \
    --tags "-slow -needs:debug -needs:repl -needs:config-maxmemory -needs:save -needs:reset -needs:config-resetstat -needs:pfdebug" \
    "${arguments[@]}"
}
status=0
run "" "${units[@]}" || status=1
[ "${#spread_units[@]}" -eq 0 ] || run "--singledb --cluster-mode" "${spread_units[@]}" || status=1
exit "$status"
