// Reads the wide columns of another program's database, which RocksDB's C API cannot. See rows.rs.

#include <cstddef>
#include <memory>
#include <string>
#include <vector>

#include "rocksdb/db.h"
#include "rocksdb/merge_operator.h"
#include "rocksdb/wide_columns.h"

namespace {

enum Outcome { kComplete = 0, kWideColumns = 1, kOperands = 2, kUnreadable = 3 };

// Without an operator, RocksDB could not replay the log beyond the first operand.
struct NoMerge final : rocksdb::MergeOperator {
  bool FullMergeV2(const MergeOperationInput&, MergeOperationOutput*) const override {
    was_called = true;
    return false;
  }
  const char* Name() const override { return "breccia.foreign"; }

  mutable bool was_called = false;
};

Outcome scan(rocksdb::DB& database, rocksdb::ColumnFamilyHandle* family, std::string& detail) {
  rocksdb::ReadOptions options;
  options.fill_cache = false;
  const std::unique_ptr<rocksdb::Iterator> row(database.NewIterator(options, family));
  for (row->SeekToFirst(); row->Valid(); row->Next()) {
    for (const rocksdb::WideColumn& column : row->columns()) {
      if (column.name() != rocksdb::kDefaultWideColumnName) {
        detail = row->key().ToString();
        return kWideColumns;
      }
    }
  }
  detail = row->status().ToString();
  return row->status().ok() ? kComplete : kUnreadable;
}

}  // namespace

// Reads all rows of a column family, and returns an `Outcome`. `detail` receives the key of a row
// with wide columns, or RocksDB's error. `length` is its capacity before, and its length afterward.
extern "C" int breccia_verify_foreign_rows(const char* path, const char* family, int open_files_max,
                                           char* detail, size_t* length) {
  rocksdb::DBOptions options;
  options.max_open_files = open_files_max;
  options.wal_recovery_mode = rocksdb::WALRecoveryMode::kTolerateCorruptedTailRecords;
  const auto merge = std::make_shared<NoMerge>();
  rocksdb::ColumnFamilyOptions family_options;
  family_options.merge_operator = merge;
  std::vector<rocksdb::ColumnFamilyDescriptor> families;
  families.emplace_back(rocksdb::kDefaultColumnFamilyName, family_options);
  if (family != rocksdb::kDefaultColumnFamilyName) families.emplace_back(family, family_options);

  std::vector<rocksdb::ColumnFamilyHandle*> handles;
  std::unique_ptr<rocksdb::DB> database;
  const auto opened = rocksdb::DB::OpenForReadOnly(options, path, families, &handles, &database);
  std::string text = opened.ToString();
  Outcome outcome = kUnreadable;
  if (opened.ok()) {
    outcome = scan(*database, handles.back(), text);
    for (auto* handle : handles) database->DestroyColumnFamilyHandle(handle);
  }
  *length = text.copy(detail, *length);
  return merge->was_called ? kOperands : outcome;
}
