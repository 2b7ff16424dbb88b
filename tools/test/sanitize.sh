#!/usr/bin/env bash
# Runs Breccia's C++ through RocksDB under the address, leak, undefined behavior and thread
# sanitizers. crates/storage/store/tests/sanitize.cc has the workload.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh

[ "$(uname -m)" = x86_64 ] || { echo "sanitize: tools/build/rocksdb.mk supports only x86-64" >&2 && exit 1; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# run SANITIZERS ROCKSDB_DIRECTORY
run() {
  echo "sanitize: $1" >&2
  clang++ -std=c++20 -O1 -g -Wall -Wextra -Werror -fno-rtti -DNDEBUG -fno-omit-frame-pointer \
    -fsanitize="$1" -fno-sanitize-recover=all -isystem "$2/include" -isystem "$2/crate/rocksdb" \
    crates/storage/store/src/rocks/*.cc crates/storage/store/tests/sanitize.cc "$2/librocksdb.a" \
    -Wl,--gc-sections -l:liblz4.so.1 -l:libzstd.so.1 -o "$work/sanitize"
  # Older sanitizers crash at startup if the kernel randomizes many bits of addresses.
  ASAN_OPTIONS=detect_leaks=1:detect_stack_use_after_return=1 TSAN_OPTIONS=halt_on_error=1 \
    timeout 600 setarch --addr-no-randomize "$work/sanitize" "$(mktemp -d -p "$work")"
}

run address,leak,undefined "$rocksdb_cache"

# The thread sanitizer must see RocksDB's own synchronization, so it needs an instrumented library.
for goal in headers rocksdb; do
  make --no-print-directory --silent -j"$(nproc)" -f tools/build/rocksdb.mk DIR="$rocksdb_cache-tsan" \
    CXX=clang++ level='-O0 -fsanitize=thread' $goal
done
run thread "$rocksdb_cache-tsan"
echo "sanitize: no sanitizer reported an error"
