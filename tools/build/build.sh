#!/usr/bin/env bash
# Builds programs of the workspace into target/PROFILE. Every build of a profile selects the features
# of the whole workspace, so that no dependency is compiled twice.
#
#   tools/build/build.sh PROFILE PROGRAM...
#   tools/build/build.sh PROFILE --libraries    only the crates of the binary; RocksDB may still be compiling
#
# The profile `quick` is Cargo's `dev` profile in the directory of tools/build/shared-target.sh.
set -euo pipefail
cd "$(dirname "$0")/../.."
profile=$1
shift

if [ "$1" = --libraries ]; then
  ROCKSDB_FOLLOWS=1
  programs=()
  selection=(--lib -p breccia-quick -p breccia -p breccia-load)
else
  programs=("$@")
  selection=(--workspace "${programs[@]/#/--bin=}")
fi
. tools/env.sh

[ "$profile" = quick ] || exec cargo build --locked --profile "$profile" "${selection[@]}"
[ -n "${QUICK_DIR:-}" ] || exec tools/build/shared-target.sh tools/build/build.sh quick "$@"

mkdir -p "$QUICK_DIR"
cargo build --locked "${selection[@]}" --features breccia/shared-build \
  --message-format json-render-diagnostics >"$QUICK_DIR/artifacts.part"
if [ "$1" = --libraries ]; then
  # `breccia new` copies the dependencies that this file lists, and tools/test/check-reuse.sh reads it.
  mv "$QUICK_DIR/artifacts.part" "$QUICK_DIR/artifacts.ndjson"
else
  rm "$QUICK_DIR/artifacts.part"
fi

# A symbolic link would lead to the program of whichever checkout was built last.
for program in "${programs[@]}"; do
  built=${CARGO_TARGET_DIR:?}/debug/$program
  rm -f "$QUICK_DIR/$program"
  ln "$built" "$QUICK_DIR/$program" 2>/dev/null || cp "$built" "$QUICK_DIR/$program"
done
