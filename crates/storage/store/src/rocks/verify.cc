// Verifies the checksums of one table file, which RocksDB's C API cannot do. See verify.rs.

#include <cstddef>
#include <cstdio>

#include "rocksdb/cache.h"
#include "rocksdb/convenience.h"
#include "rocksdb/filter_policy.h"
#include "rocksdb/table.h"

// Returns 0 if the file is intact, 1 if it is corrupt, and 2 if it cannot be read. `message`
// receives RocksDB's description, which is truncated to fit and ends in a null character.
extern "C" int breccia_verify_file(const char* path, bool is_direct, char* message,
                                   size_t capacity) {
  rocksdb::BlockBasedTableOptions table;
  // In a shared cache, an intact copy of a block could hide damage in the file.
  table.block_cache = rocksdb::NewLRUCache(/*capacity=*/1 << 20, /*num_shard_bits=*/0);
  // The verification skips the partitions of a filter, but pinning them reads and verifies them.
  table.filter_policy.reset(rocksdb::NewBloomFilterPolicy(10));
  table.metadata_cache_options.partition_pinning = rocksdb::PinningTier::kAll;
  rocksdb::Options options;
  options.table_factory.reset(rocksdb::NewBlockBasedTableFactory(table));
  rocksdb::EnvOptions file;
  file.use_direct_reads = is_direct;

  const rocksdb::Status status = rocksdb::VerifySstFileChecksum(options, file, path);
  std::snprintf(message, capacity, "%s", status.ToString().c_str());
  return status.ok() ? 0 : status.IsIOError() ? 2 : 1;
}
