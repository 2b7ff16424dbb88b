// A file system whose reads fail instead of waiting for the disk, on request. See page_cache.rs.
// A database has only one file system, so this one also makes the links of an import durable,
// lets flushes pause (see pacing.rs), and skips OPTIONS files (see options_file.rs).

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <system_error>
#include <utility>

#include "rocksdb/env.h"
#include "rocksdb/file_system.h"
#include "rocksdb/utilities/object_registry.h"

namespace {

using rocksdb::IODebugContext;
using rocksdb::IOOptions;
using rocksdb::IOStatus;

// Copying and decompressing a longer block would take too long for a thread that must not wait.
constexpr size_t kBytesWithoutWaitingMax = 64 << 10;

enum class Waiting { kAllowed, kForbidden, kAvoided };
thread_local Waiting waiting = Waiting::kAllowed;

// If set, this thread fails to create OPTIONS files, with this message.
thread_local const char* options_file_error = nullptr;

IOStatus WouldWait() {
  waiting = Waiting::kAvoided;
  return IOStatus::IOError("the read would have to wait");
}

// The text includes the system's message, by which transient errors are recognized.
IOStatus Failure(const std::string& action, const std::string& path) {
  const int number = errno;
  const std::string context = action + ": " + path;
  const std::string cause = std::generic_category().message(number);
  return number == ENOENT ? IOStatus::PathNotFound(context, cause)
                          : IOStatus::IOError(context, cause);
}

class File final : public rocksdb::FSRandomAccessFile {
 public:
  File(std::string path, int descriptor) : path_(std::move(path)), descriptor_(descriptor) {}
  ~File() override { close(descriptor_); }

  IOStatus Read(uint64_t offset, size_t bytes, const IOOptions&, rocksdb::Slice* result,
                char* into, IODebugContext*) const override {
    *result = {into, 0};
    if (waiting != Waiting::kAllowed) {
      if (!ReadFromPageCache(offset, bytes, into)) return WouldWait();
      *result = {into, bytes};
      return IOStatus::OK();
    }
    size_t done = 0;
    while (done < bytes) {
      const ssize_t count = pread(descriptor_, into + done, bytes - done, offset + done);
      if (count == 0) break;
      if (count > 0) {
        done += count;
      } else if (errno != EINTR) {
        return Failure("While reading at offset " + std::to_string(offset), path_);
      }
    }
    *result = {into, done};
    return IOStatus::OK();
  }

  IOStatus GetFileSize(uint64_t* bytes) override {
    struct stat status;
    if (fstat(descriptor_, &status) != 0) return Failure("While reading the size", path_);
    *bytes = status.st_size;
    return IOStatus::OK();
  }

#ifdef __linux__
  IOStatus Prefetch(uint64_t offset, size_t bytes, const IOOptions&, IODebugContext*) override {
    // This is only a hint, so a failure is not an error.
    if (waiting == Waiting::kAllowed) readahead(descriptor_, offset, bytes);
    return IOStatus::OK();
  }

  void Hint(AccessPattern pattern) override {
    if (pattern == kNormal) posix_fadvise(descriptor_, 0, 0, POSIX_FADV_NORMAL);
    if (pattern == kRandom) posix_fadvise(descriptor_, 0, 0, POSIX_FADV_RANDOM);
    if (pattern == kSequential) posix_fadvise(descriptor_, 0, 0, POSIX_FADV_SEQUENTIAL);
  }
#endif

 private:
  // Any failure is left to the read that may wait, including a lack of support for the flag.
  bool ReadFromPageCache(uint64_t offset, size_t bytes, char* into) const {
#ifdef RWF_NOWAIT
    const iovec buffer{into, bytes};
    return bytes <= kBytesWithoutWaitingMax &&
           preadv2(descriptor_, &buffer, 1, offset, RWF_NOWAIT) == static_cast<ssize_t>(bytes);
#else
    return false;
#endif
  }

  const std::string path_;
  const int descriptor_;
};

// Set at most once, before any database is opened.
void (*on_flushed_part)() = nullptr;

class WrittenFile final : public rocksdb::FSWritableFileOwnerWrapper {
 public:
  using FSWritableFileOwnerWrapper::FSWritableFileOwnerWrapper;

  IOStatus RangeSync(uint64_t offset, uint64_t bytes, const IOOptions& options,
                     IODebugContext* debug) override {
    IOStatus status = target()->RangeSync(offset, bytes, options, debug);
    const bool is_flush = options.io_activity == rocksdb::Env::IOActivity::kFlush;
    if (status.ok() && is_flush && on_flushed_part != nullptr) on_flushed_part();
    return status;
  }
};

class FileSystem final : public rocksdb::FileSystemWrapper {
 public:
  static constexpr char kName[] = "BrecciaPageCache";

  FileSystem() : FileSystemWrapper(rocksdb::FileSystem::Default()) {}

  const char* Name() const override { return kName; }

  // Breccia uses neither direct nor memory-mapped reads, so the options make no difference.
  IOStatus NewRandomAccessFile(const std::string& path, const rocksdb::FileOptions&,
                               std::unique_ptr<rocksdb::FSRandomAccessFile>* file,
                               IODebugContext*) override {
    if (waiting != Waiting::kAllowed) return WouldWait();
    int descriptor;
    do {
      descriptor = open(path.c_str(), O_RDONLY | O_CLOEXEC);
    } while (descriptor < 0 && errno == EINTR);
    if (descriptor < 0) return Failure("While opening a file for reading", path);
    *file = std::make_unique<File>(path, descriptor);
    return IOStatus::OK();
  }

  IOStatus NewWritableFile(const std::string& path, const rocksdb::FileOptions& options,
                           std::unique_ptr<rocksdb::FSWritableFile>* file,
                           IODebugContext* debug) override {
    if (options_file_error != nullptr && path.substr(path.rfind('/') + 1).starts_with("OPTIONS-")) {
      return IOStatus::NotSupported(options_file_error);
    }
    IOStatus status = target()->NewWritableFile(path, options, file, debug);
    if (status.ok() && path.ends_with(".sst")) {
      *file = std::make_unique<WrittenFile>(std::move(*file));
    }
    return status;
  }

  // An import links files from a staging directory inside the database, and RocksDB then names them
  // in its manifest without syncing the database's directory. If a power failure kept the manifest
  // but lost a link, the database would not open. The links of an export need no such order.
  IOStatus LinkFile(const std::string& from, const std::string& to, const IOOptions& options,
                    IODebugContext* debug) override {
    IOStatus status = target()->LinkFile(from, to, options, debug);
    const std::string parent = to.substr(0, to.find_last_not_of('/', to.rfind('/')) + 1) + '/';
    if (!status.ok() || !from.starts_with(parent)) return status;
    std::unique_ptr<rocksdb::FSDirectory> directory;
    status = NewDirectory(parent, options, &directory, debug);
    if (status.ok()) status = directory->Fsync(options, debug);
    if (!status.ok()) unlink(to.c_str());
    return status;
  }

  void SupportedOps(int64_t& supported) override {
    supported = 0;
#ifdef __linux__
    supported |= int64_t{1} << rocksdb::FSSupportedOps::kFSPrefetch;
#endif
  }
};

}  // namespace

// Makes the file system available to the option `env`.
extern "C" void breccia_register_page_cache() {
  // Databases keep a plain pointer to their environment, so it is never destroyed.
  rocksdb::Env* env = rocksdb::NewCompositeEnv(std::make_shared<FileSystem>()).release();
  rocksdb::ObjectLibrary::Default()->AddFactory<rocksdb::Env>(
      FileSystem::kName,
      [env](const std::string&, std::unique_ptr<rocksdb::Env>*, std::string*) { return env; });
}

extern "C" void breccia_pace_flushes(void (*pause)()) { on_flushed_part = pause; }

// `message` must stay valid until this thread passes a null pointer, which allows the files again.
extern "C" void breccia_reject_options_files(const char* message) { options_file_error = message; }

extern "C" void breccia_forbid_waiting() { waiting = Waiting::kForbidden; }

// Returns whether a read failed since waiting was forbidden.
extern "C" bool breccia_allow_waiting() {
  return std::exchange(waiting, Waiting::kAllowed) == Waiting::kAvoided;
}
