// Exercises the extensions in src/rocks through RocksDB, for the sanitizers of `make sanitize`.
//
// This is C++ because a stable Rust compiler cannot instrument code, and the thread sanitizer
// reports false races wherever it does not see the synchronization.

#include <atomic>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <map>
#include <memory>
#include <random>
#include <string>
#include <string_view>
#include <thread>
#include <vector>

#include "rocksdb/convenience.h"
#include "rocksdb/db.h"
#include "rocksdb/file_system.h"
#include "rocksdb/memtablerep.h"

extern "C" {
void breccia_register_memtable();
void breccia_register_page_cache();
void breccia_register_resumable(const char* name, bool (*is_transient)(const char*, size_t, bool));
void breccia_forbid_waiting();
bool breccia_allow_waiting();
int breccia_verify_file(const char* path, bool is_direct, char* message, size_t capacity);
}

#define CHECK(condition) Check(condition, #condition, __LINE__)
#define CHECK_OK(status) CheckOk(status, __LINE__)

namespace {

using rocksdb::DB;
using rocksdb::Status;
using Rows = std::map<std::string, std::string>;

void Check(bool holds, const std::string& what, int line) {
  if (holds) return;
  std::fprintf(stderr, "sanitize.cc:%d failed: %s\n", line, what.c_str());
  std::_Exit(1);
}

void CheckOk(const Status& status, int line) { Check(status.ok(), status.ToString(), line); }

rocksdb::Options OptionsWithExtensions() {
  rocksdb::Options options;
  CHECK_OK(rocksdb::GetOptionsFromString(
      rocksdb::Options(),
      "memtable_factory=BrecciaBTree;env=BrecciaPageCache;listeners=BrecciaResumable;"
      "create_if_missing=true;compression=kNoCompression;"
      "block_based_table_factory={no_block_cache=true}",
      &options));
  CHECK(options.memtable_factory->IsInstanceOf("BrecciaBTree"));
  CHECK(options.env->GetFileSystem()->IsInstanceOf("BrecciaPageCache"));
  CHECK(options.listeners.size() == 1);
  return options;
}

std::unique_ptr<DB> Open(const rocksdb::Options& options, const std::string& path) {
  std::unique_ptr<DB> database;
  CHECK_OK(DB::Open(options, path, &database));
  return database;
}

// Keys with long common prefixes, which are often prefixes of each other, or empty.
std::string RandomKey(std::mt19937& random) {
  constexpr size_t kPrefixBytes[] = {0, 6, 7, 8, 200};
  std::string key(kPrefixBytes[random() % 5], 'p');
  for (size_t left = random() % 9; left > 0; --left) key += "\0p\x80\xff"[random() % 4];
  return key;
}

// Compares every kind of read with the expected rows.
void CompareReads(DB& database, const Rows& rows, std::mt19937& random) {
  const std::unique_ptr<rocksdb::Iterator> cursor(database.NewIterator({}));
  const auto is_at = [&](Rows::const_iterator row) {
    return row == rows.end() ? !cursor->Valid() : cursor->Valid() && cursor->key() == row->first;
  };
  cursor->SeekToFirst();
  for (auto row = rows.begin(); row != rows.end(); ++row, cursor->Next()) CHECK(is_at(row));
  CHECK(!cursor->Valid());
  cursor->SeekToLast();
  for (auto row = rows.end(); row != rows.begin(); cursor->Prev()) CHECK(is_at(--row));
  CHECK(!cursor->Valid());

  for (int round = 0; round < 500; ++round) {
    const std::string key = RandomKey(random), other = RandomKey(random);
    const auto matches = [&](const Status& status, const std::string& value) {
      return rows.contains(key) ? status.ok() && value == rows.at(key) : status.IsNotFound();
    };
    std::string value;
    CHECK(matches(database.Get({}, key, &value), value));
    std::vector<std::string> values;
    const auto statuses = database.MultiGet({}, {key, other}, &values);
    CHECK(matches(statuses[0], values[0]));
    cursor->Seek(key);
    CHECK(is_at(rows.lower_bound(key)));
    cursor->SeekForPrev(key);
    const auto after = rows.upper_bound(key);
    CHECK(is_at(after == rows.begin() ? rows.end() : std::prev(after)));
    uint64_t count = 0, bytes = 0;
    database.GetApproximateMemTableStats({key, other}, &count, &bytes);
  }
}

void ReadsMatchAModel(const std::string& path, bool batches_lookups) {
  auto options = OptionsWithExtensions();
  options.memtable_batch_lookup_optimization = batches_lookups;
  const auto database = Open(options, path);
  std::mt19937 random(1);
  Rows rows;
  // The tree is empty, a full leaf, two leaves, and then several levels deep.
  for (const int writes : {0, 32, 1, 20'000}) {
    for (int number = 0; number < writes; ++number) {
      const std::string key = RandomKey(random);
      if (number % 5 == 4) {
        rows.erase(key);
        CHECK_OK(database->Delete({}, key));
      } else {
        CHECK_OK(database->Put({}, key, rows[key] = std::to_string(number)));
      }
    }
    CompareReads(*database, rows, random);
  }
  CHECK_OK(database->Flush({}));
  CompareReads(*database, rows, random);
}

// Each thread writes and reads its own keys, which share leaves and files with those of the others.
void ThreadsSeeTheirWritesDuringFlushes(const std::string& path) {
  constexpr uint32_t kThreads = 4, kWrites = 5'000;
  auto options = OptionsWithExtensions();
  options.write_buffer_size = 256 << 10;
  const auto database = Open(options, path);
  const auto work = [&](uint32_t thread) {
    const auto key = [&](uint32_t at) { return std::to_string((at * kThreads + thread) * 0x9e3779b1u); };
    for (uint32_t number = 0; number < kWrites; ++number) {
      CHECK_OK(database->Put({}, key(number), key(number)));
      const std::string earlier = key(number / 2);
      std::string value;
      breccia_forbid_waiting();
      Status status = database->Get({}, earlier, &value);
      if (breccia_allow_waiting()) status = database->Get({}, earlier, &value);
      CHECK(status.ok() && value == earlier);
      if (number % 16 != 0) continue;
      const std::unique_ptr<rocksdb::Iterator> cursor(database->NewIterator({}));
      cursor->Seek(key(number));
      CHECK(cursor->Valid() && cursor->key() == key(number));
      for (int step = 0; step < 100 && cursor->Valid(); ++step) {
        thread % 2 == 0 ? cursor->Next() : cursor->Prev();
      }
      CHECK_OK(cursor->status());
    }
  };
  std::vector<std::thread> threads;
  for (uint32_t thread = 0; thread < kThreads; ++thread) threads.emplace_back(work, thread);
  for (auto& thread : threads) thread.join();
  CHECK_OK(database->CompactRange({}, nullptr, nullptr));
}

void ALargeBlockIsReadOnlyIfWaitingIsAllowed(const std::string& path) {
  const auto database = Open(OptionsWithExtensions(), path);
  const std::string large(100 << 10, 'v');
  CHECK_OK(database->Put({}, "large", large));
  CHECK_OK(database->Flush({}));
  std::string value;
  breccia_forbid_waiting();
  CHECK(database->Get({}, "large", &value).IsIOError() && breccia_allow_waiting());
  CHECK(database->Get({}, "large", &value).ok() && value == large);
  std::unique_ptr<rocksdb::RandomAccessFile> file;
  CHECK(database->GetEnv()->NewRandomAccessFile(path + "/missing", &file, {}).IsPathNotFound());
}

// A file system that fails to create the next table file on request.
struct FailingFileSystem final : rocksdb::FileSystemWrapper {
  using FileSystemWrapper::FileSystemWrapper;

  const char* Name() const override { return "Failing"; }

  rocksdb::IOStatus NewWritableFile(const std::string& path, const rocksdb::FileOptions& options,
                                    std::unique_ptr<rocksdb::FSWritableFile>* file,
                                    rocksdb::IODebugContext* context) override {
    if (path.ends_with(".sst") && fails.exchange(false)) return rocksdb::IOStatus::IOError("transient");
    return target()->NewWritableFile(path, options, file, context);
  }

  std::atomic<bool> fails = false;
};

void WritesResumeAfterTransientErrors(const std::string& path) {
  auto options = OptionsWithExtensions();
  const auto files = std::make_shared<FailingFileSystem>(options.env->GetFileSystem());
  const auto environment = rocksdb::NewCompositeEnv(files);
  options.env = environment.get();
  const auto database = Open(options, path);
  CHECK_OK(database->Put({}, "key", "before the failed flush"));
  files->fails = true;
  CHECK(!database->Flush({}).ok());
  CHECK_OK(database->Resume());
  // A compaction only moves files whose key ranges do not overlap.
  for (const char* value : {"first file", "second file"}) {
    for (const char* key : {"a", "z"}) CHECK_OK(database->Put({}, key, value));
    CHECK_OK(database->Flush({}));
  }
  files->fails = true;
  CHECK(!database->CompactRange({}, nullptr, nullptr).ok());
  CHECK_OK(database->Put({}, "key", "afterward"));
}

void ATruncatedFileFailsVerification(const std::string& path) {
  const auto database = Open(OptionsWithExtensions(), path);
  CHECK_OK(database->Put({}, "key", "value"));
  CHECK_OK(database->Flush({}));
  std::vector<rocksdb::LiveFileMetaData> files;
  database->GetLiveFilesMetaData(&files);
  const std::string file = path + "/" + files.at(0).relative_filename;
  char message[8];
  CHECK(breccia_verify_file(file.c_str(), false, message, sizeof message) == 0);
  std::filesystem::resize_file(file, 100);
  CHECK(breccia_verify_file(file.c_str(), false, message, sizeof message) == 1);
  CHECK(std::string_view(message) == "Corrupt");
  CHECK(breccia_verify_file("missing.sst", true, message, sizeof message) == 2);
}

}  // namespace

// The only argument is an empty directory.
int main(int count, char** arguments) {
  CHECK(count == 2);
  std::filesystem::current_path(arguments[1]);
  breccia_register_memtable();
  breccia_register_page_cache();
  breccia_register_resumable("BrecciaResumable", [](const char* message, size_t length, bool) {
    return std::string_view(message, length).find("transient") != std::string_view::npos;
  });
  ReadsMatchAModel("model", false);
  ReadsMatchAModel("batched", true);
  ThreadsSeeTheirWritesDuringFlushes("threads");
  ALargeBlockIsReadOnlyIfWaitingIsAllowed("large");
  WritesResumeAfterTransientErrors("errors");
  ATruncatedFileFailsVerification("verified");
}
