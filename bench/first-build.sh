#!/usr/bin/env bash
# Measures the time from `breccia new` until the new project has served its first call, by the steps
# in docs/toolkit.md. The project is created in TMPDIR, and its nodes use the default ports.
#
#   bench/first-build.sh BINARY     for example, target/quick/breccia or /usr/bin/breccia
set -euo pipefail
binary=$(realpath "$1")
# These would prevent the project from reusing compiled crates.
unset CARGO_TARGET_DIR RUSTFLAGS

work=$(mktemp -d)
pid=
trap '[ -z "$pid" ] || { kill "$pid" && wait "$pid"; } 2>/dev/null || true; rm -rf "$work"' EXIT
fail() { tail -n 30 "$1" >&2 && exit 1; }

began=$SECONDS
"$binary" new "$work/shop" >/dev/null
cd "$work/shop"
cargo build 2>"$work/build.log" || fail "$work/build.log"
target/debug/shop dev --nodes 3 >"$work/nodes.log" 2>&1 &
pid=$!
until grep -qx ready "$work/nodes.log"; do
  kill -0 "$pid" 2>/dev/null || fail "$work/nodes.log"
  sleep 0.1
done
curl -fsS -o /dev/null 127.0.0.1:7400/shop.v1.Stock/Receive -H 'content-type: application/json' \
  -d '{"article": "shoe", "pieces": 2}'
echo "$1: first call after $((SECONDS - began)) s; crates compiled: $(grep -c Compiling "$work/build.log")"
