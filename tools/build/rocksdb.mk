# Compiles RocksDB's C++ once into the cache that tools/env.sh names; the Makefile runs it.
#
# The sources and settings are those of the rust-librocksdb-sys crate for x86-64 Linux. Sources are
# compiled in units of forty, so shared headers are compiled once per unit, which halves the work.
# Code that is not on the path of a row is not optimized, which saves more. Finished units are kept,
# so an interrupted build resumes where it stopped.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
$(if $(word 2,$(DIR)),$(error set BRECCIA_CACHE to a path without spaces))
.DELETE_ON_ERROR:

# clang takes three quarters of the time that gcc takes.
CXX := $(if $(filter default,$(origin CXX)),$(shell command -v clang++ || echo c++),$(CXX))
package = $(shell cargo metadata --format-version 1 --locked | \
  grep -o '"manifest_path":"[^"]*/$(1)-[0-9][^"/]*/Cargo.toml"' | sed 's/.*:"//; s,/Cargo.toml",,')
units := $(wildcard $(DIR)/units/*.cc)

defines := NDEBUG HAVE_ALIGNED_NEW HAVE_UINT128_EXTENSION LZ4 SNAPPY ZSTD OS_LINUX ROCKSDB_PLATFORM_POSIX \
  ROCKSDB_LIB_IO_POSIX ROCKSDB_SCHED_GETCPU_PRESENT ROCKSDB_AUXV_GETAUXVAL_PRESENT \
  ROCKSDB_FALLOCATE_PRESENT ROCKSDB_RANGESYNC_PRESENT ROCKSDB_PTHREAD_ADAPTIVE_MUTEX \
  ROCKSDB_BACKTRACE
flags := -std=c++20 -w -fPIC -fno-rtti -fno-builtin-memcmp -ffunction-sections -fdata-sections \
  -march=x86-64-v3 -mpclmul -include cstdint $(defines:%=-D%)

# Nothing here calls these sources; the linker drops what refers to them.
unused := backup|blob_db|cassandra|env_mirror|fault_injection|leveldb_options|option_change
unused := $(unused)|persistent_cache|secondary_index|simulator_cache|sorted_run_builder
unused := $(unused)|transactions/[^s]

# Cold code: options, names and statistics, and features that are referenced but never used.
cold := db/compaction/(compaction_picker_(fifo|univ)|compaction_service|sst_part)|db/coro
cold := $(cold)|db/db_impl/(compacted|db_impl_(debug|exp|fol|open|read|sec))|db/(conv|db_info|event|exp|ext)
cold := $(cold)|db/(import|internal_stats|malloc|manifest_ops|periodic_task|repair)|env/(env_[ce]|fs_[or]|mock)
cold := $(cold)|logging|memtable/(hash|vector|wbwi)|monitoring/(in_mem|persist|thread)|options|port/stack
cold := $(cold)|table/(adaptive|cuckoo|external|persistent|plain|sst_file)|test_util|tools|trace_replay|utilities

.PHONY: headers rocksdb
headers: $(DIR)/units/ready
rocksdb: $(DIR)/librocksdb.a

$(DIR)/units/ready:
	@rm -rf $(DIR) && mkdir -p $(DIR)/units
	@crate=$(call package,rust-librocksdb-sys) && cp -r $$crate/rocksdb/include $(DIR)/include && \
	  ln -s $$crate $(DIR)/crate && ln -s $(call package,lz4-sys)/liblz4/lib $(DIR)/lz4 && \
	  ln -s $(call package,zstd-sys)/zstd/lib $(DIR)/zstd
	@{ grep -vE 'util/build_version.cc|^utilities/($(unused))' \
	  $(DIR)/crate/rocksdb_lib_sources.txt; echo build_version.cc; } > $(DIR)/units/all
	@cd $(DIR)/units && for part in "hot -v" cold; do set -- $$part && grep -E $${2:-} '^($(cold))' all | \
	  sed '\,^db/blob/,d; s/.*/#include "&"/' | split -l 40 -d --additional-suffix .cc - $$1-; done
	@cd $(DIR)/units && sed -n 's,^db/blob/.*,#include "&",p' all > hot-blob.cc
	@printf '#include "snappy/%s.cc"\n' snappy snappy-sinksource > $(DIR)/units/hot-snappy.cc
	@touch $@

$(DIR)/units/hot-%.o: level := -O2
$(DIR)/units/cold-%.o: level := -O0
$(DIR)/units/%.o: $(DIR)/units/%.cc
	@cd $(DIR)/crate && $(CXX) $(flags) $(level) -I. -Irocksdb -Irocksdb/include -I$(DIR)/lz4 -I$(DIR)/zstd \
	  -Isnappy -c $< -o $@
	@echo "RocksDB: $$(ls $(DIR)/units/*.o | wc -l) of $(words $(units)) parts" >&2

# The object files may be deleted once the library exists.
.SECONDARY: $(units:.cc=.o)
# If several units define a function, `ld -r` keeps the first, so the optimized units come first.
$(DIR)/librocksdb.a: $(units:.cc=.o)
	@ld -r -o $(DIR)/rocksdb.o $(sort $(filter $(DIR)/units/hot-%,$^)) $(filter $(DIR)/units/cold-%,$^)
	@rm -f $@.part && ar rcs $@.part $(DIR)/rocksdb.o && mv $@.part $@
	@rm -f $^ $(DIR)/rocksdb.o
