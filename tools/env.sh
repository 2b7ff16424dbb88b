# The environment for every build. Source it with `. tools/env.sh`.
#
# On x86-64 cargo links the RocksDB and jemalloc that `make setup` compiled into the cache. Elsewhere,
# and without the cache, their crates compile them: the build works, but takes far longer.

breccia_cache=${BRECCIA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/breccia}
rocksdb_sys_version=0.49.0+11.12.0
rocksdb_cache=$breccia_cache/rocksdb-$rocksdb_sys_version-lz4-snappy-zstd-v3
jemalloc_sys_version=0.8.0
jemalloc_cache=$breccia_cache/jemalloc-$jemalloc_sys_version-v3

# The programs that benchmarks, packages and comparisons use. The Makefile sets PROGRAMS_DIR from PROFILE.
programs_dir=${PROGRAMS_DIR:-${CARGO_TARGET_DIR:-target}/release}

# Debian's versioned libclang (bindgen finds headers through clang's resource folder).
if [ -z "${LIBCLANG_PATH:-}" ] && [ ! -e /usr/lib/x86_64-linux-gnu/libclang.so ]; then
  for dir in /usr/lib/llvm-*/lib; do
    if ls "$dir"/libclang*.so* >/dev/null 2>&1; then export LIBCLANG_PATH=$dir; fi
  done
fi

# ROCKSDB_FOLLOWS is set when crates compile in parallel with RocksDB, which only the linker needs.
if [ -f "$rocksdb_cache/librocksdb.a" ] || [ -n "${ROCKSDB_FOLLOWS:-}" ] && [ -d "$rocksdb_cache/include" ]; then
  export ROCKSDB_LIB_DIR=$rocksdb_cache
  export ROCKSDB_INCLUDE_DIR=$rocksdb_cache/include
fi

# Variables such as JEMALLOC_SYS_WITH_LG_PAGE take effect only if the crate compiles jemalloc.
if [ -f "$jemalloc_cache/libjemalloc_pic.a" ] && ! env | grep ^JEMALLOC_SYS_ >/dev/null; then
  export JEMALLOC_OVERRIDE=${JEMALLOC_OVERRIDE:-$jemalloc_cache/libjemalloc_pic.a}
fi

# By default, jemalloc builds with full debug information, which takes a quarter longer.
export CFLAGS=${CFLAGS:--g0}
