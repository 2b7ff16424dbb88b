// Keeps damage that a compaction finds in a shard from stopping the database. See damage.rs.
// The listener of the Rust bindings cannot be linked to a RocksDB that is built without RTTI.

#include <cstdint>
#include <memory>
#include <string>
#include <utility>

#include "rocksdb/listener.h"
#include "rocksdb/utilities/object_registry.h"

namespace {

using rocksdb::Status;
using Attribute = bool (*)(uint64_t database, const char* family, const char* message);

// Whether this thread's latest compaction found damage in a shard. The background error that
// follows on the same thread does not name its column family.
thread_local bool is_attributed = false;

class DamageListener final : public rocksdb::EventListener {
 public:
  DamageListener(uint64_t database, Attribute attribute)
      : database_(database), attribute_(attribute) {}

  // Unlike OnCompactionCompleted, this is also called for compactions of chosen files.
  void OnSubcompactionCompleted(const rocksdb::SubcompactionJobInfo& job) override {
    is_attributed = !job.status.ok() &&
                    attribute_(database_, job.cf_name.c_str(), job.status.ToString().c_str());
  }

  void OnBackgroundError(rocksdb::BackgroundErrorReason reason, Status* error) override {
    if (reason != rocksdb::BackgroundErrorReason::kCompaction) return;
    if (std::exchange(is_attributed, false) && !error->IsNoSpace()) *error = Status::OK();
  }

 private:
  const uint64_t database_;
  const Attribute attribute_;
};

}  // namespace

// Makes the listener available to the option `listeners` as `BrecciaDamage_<database>`.
extern "C" void breccia_register_damage(Attribute attribute) {
  rocksdb::ObjectLibrary::Default()->AddFactory<rocksdb::EventListener>(
      rocksdb::ObjectLibrary::PatternEntry("BrecciaDamage", false).AddNumber("_"),
      [attribute](const std::string& name, std::unique_ptr<rocksdb::EventListener>* owner,
                  std::string*) {
        const uint64_t database = std::stoull(name.substr(name.find('_') + 1));
        *owner = std::make_unique<DamageListener>(database, attribute);
        return owner->get();
      });
}
