// Lowers the severity of transient I/O errors, which RocksDB's C API cannot do. See resumable.rs.

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>

#include "rocksdb/listener.h"
#include "rocksdb/utilities/object_registry.h"

namespace {

using rocksdb::Status;
using IsTransient = bool (*)(const char* message, size_t length, bool is_compaction);

class Resumable final : public rocksdb::EventListener {
 public:
  explicit Resumable(IsTransient is_transient) : is_transient_(is_transient) {}

  void OnBackgroundError(rocksdb::BackgroundErrorReason reason, Status* error) override {
    if (!error->IsIOError() || error->severity() != Status::Severity::kFatalError) return;
    const std::string message = error->ToString();
    const bool is_compaction = reason == rocksdb::BackgroundErrorReason::kCompaction;
    if (!is_transient_(message.data(), message.size(), is_compaction)) return;
    // A compaction leaves its input intact and is retried a second later, so writes can continue.
    *error = is_compaction ? Status::OK() : Status(*error, Status::Severity::kHardError);
  }

 private:
  const IsTransient is_transient_;
};

}  // namespace

// Makes the listener available to the option `listeners` under this name.
extern "C" void breccia_register_resumable(const char* name, IsTransient is_transient) {
  rocksdb::ObjectLibrary::Default()->AddFactory<rocksdb::EventListener>(
      name, [is_transient](const std::string&, std::unique_ptr<rocksdb::EventListener>* owner,
                           std::string*) {
        *owner = std::make_unique<Resumable>(is_transient);
        return owner->get();
      });
}
