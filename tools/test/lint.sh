#!/usr/bin/env bash
# Runs clippy and rustdoc on all crates, treating warnings as errors. Neither links RocksDB.
#
#   tools/test/lint.sh [clippy | rustdoc]
set -euo pipefail
cd "$(dirname "$0")/../.."
ROCKSDB_FOLLOWS=1
. tools/env.sh

[ "${1:-}" = rustdoc ] || cargo clippy --workspace --all-targets --locked --quiet --keep-going -- -D warnings
[ "${1:-}" = clippy ] ||
  RUSTDOCFLAGS=-Dwarnings cargo doc --workspace --features breccia/shared-build --no-deps --locked --quiet
