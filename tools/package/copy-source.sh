#!/usr/bin/env bash
# Copies what a project from `breccia new` needs without a checkout into a new directory: the source,
# and the RocksDB and jemalloc libraries of a build, by default the release build.
#
#   tools/package/copy-source.sh DIR [BUILD_DIR]
set -euo pipefail
umask 022
out=$(realpath -m "$1")
cd "$(dirname "$0")/../.."
. tools/env.sh

mkdir -p "$out/prebuilt"
tar -c --exclude=node_modules --exclude=target --exclude='breccia-data*' --mode=u+w,go=rX \
  .cargo Cargo.lock Cargo.toml LICENSE rust-toolchain.toml crates data examples \
  bench/{Cargo.toml,build.rs,src,ledger} tools/env.sh | tar -x --no-same-owner -C "$out"

# `breccia new` runs tools/env.sh in the copy, and writes the variables into the project.
printf '\n# The libraries that were installed with this source.\n' >>"$out/tools/env.sh"
jemalloc=${JEMALLOC_OVERRIDE:-}
[ -n "$jemalloc" ] ||
  jemalloc=$(ls -t "${2:-$programs_dir}"/build/tikv-jemalloc-sys-*/out/lib/libjemalloc_pic.a | sed -n 1p)
install -pm644 "$jemalloc" "$out/prebuilt"
echo 'export JEMALLOC_OVERRIDE=$PWD/prebuilt/libjemalloc_pic.a' >>"$out/tools/env.sh"
if [ -f "$rocksdb_cache/librocksdb.a" ]; then
  install -pm644 "$rocksdb_cache/librocksdb.a" "$out/prebuilt"
  cp -r --preserve=timestamps --no-preserve=mode "$rocksdb_cache/include" "$out/prebuilt"
  echo 'export ROCKSDB_LIB_DIR=$PWD/prebuilt ROCKSDB_INCLUDE_DIR=$PWD/prebuilt/include' >>"$out/tools/env.sh"
fi
