#!/usr/bin/env bash
# Runs a command with the target directory of the quick build, which all checkouts share so that
# dependencies are compiled once. CARGO_TARGET_DIR selects another directory.
#
#   tools/build/shared-target.sh COMMAND [ARGUMENT...]
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh

# The command may itself call this script.
[ -z "${QUICK_DIR:-}" ] || exec "$@"

# Where tools/build/build.sh puts this checkout's programs.
QUICK_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}/quick")
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-$breccia_cache/target}")
export CARGO_TARGET_DIR QUICK_DIR
mkdir -p "$CARGO_TARGET_DIR" ||
  { echo "set BRECCIA_CACHE to a directory that you can write to" >&2 && exit 1; }

# Cargo's own lock ends with the build, so another checkout could replace programs under the tests.
exec 9>"$CARGO_TARGET_DIR/checkout.lock"
flock --nonblock 9 || { echo "waiting for another run that uses $CARGO_TARGET_DIR" >&2 && flock 9; }

# Cargo compares only relative paths and modification times, so it would take another checkout's
# output for this one's. The inode and creation time distinguish two checkouts at the same path.
checkout=$(stat --format '%n %i %w' "$(pwd -P)")
if [ "$(cat "$CARGO_TARGET_DIR/checkout" 2>/dev/null)" != "$checkout" ]; then
  [ ! -d "$CARGO_TARGET_DIR/debug" ] || cargo clean --quiet --workspace --locked
  echo "$checkout" >"$CARGO_TARGET_DIR/checkout"
fi
"$@" 9>&-
