// A B+ tree that indexes the entries of a write buffer. See memtable.rs.

#include <endian.h>
#include <pthread.h>

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <memory>
#include <mutex>
#include <new>
#include <shared_mutex>
#include <string>

#include "db/lookup_key.h"
#include "memory/arena.h"
#include "rocksdb/memtablerep.h"
#include "rocksdb/utilities/object_registry.h"

namespace {

using rocksdb::MemTableRep;
using rocksdb::Slice;

// An encoded key and value in the write buffer's arena. Entries are never changed or removed.
using Entry = const char*;

constexpr int kSlots = 32;
// The number of entries that are added to the tree together, so that their cache misses overlap.
constexpr int kPendingMax = 32;
// The sequence number and type that follow the user's key in an internal key.
constexpr size_t kTrailerBytes = 8;

// Returns the internal key of an entry, which follows its length as a varint.
Slice KeyOf(Entry entry) {
  size_t bytes = 0;
  for (int shift = 0;; shift += 7) {
    const auto byte = static_cast<unsigned char>(*entry++);
    bytes |= size_t{byte & 0x7fu} << shift;
    if (byte < 0x80) return {entry, bytes};
  }
}

Slice UserKeyOf(Slice key) { return {key.data(), key.size() - kTrailerBytes}; }

uint64_t WordAt(const char* bytes) {
  uint64_t word;
  std::memcpy(&word, bytes, sizeof word);
  return word;
}

// Returns the sequence number and type. Of two entries for one user's key, the one with the larger
// trailer comes first.
uint64_t TrailerOf(Slice key) { return le64toh(WordAt(key.data() + key.size() - kTrailerBytes)); }

// A head consists of the seven bytes that follow `prefix_bytes` in the user's key, padded with
// zeros, and of their number, or `kTruncated` if the key has more. If two keys have the same prefix
// and different heads, they are ordered like their heads.
constexpr size_t kTruncated = 8;

uint64_t HeadOf(Slice key, size_t prefix_bytes) {
  const size_t rest = std::min(key.size() - kTrailerBytes - prefix_bytes, kTruncated);
  // The trailer follows the user's key, so a whole word can always be read.
  const uint64_t word = be64toh(WordAt(key.data() + prefix_bytes));
  return (word & ~(UINT64_MAX >> 8 * std::min(rest, kTruncated - 1))) | rest;
}

bool Precedes(Slice a, Slice b) {
  const int order = UserKeyOf(a).compare(UserKeyOf(b));
  return order != 0 ? order < 0 : TrailerOf(a) > TrailerOf(b);
}

// The separators on both sides of a node. Null means that the node is at the edge of the tree.
struct Fences {
  Entry lower = nullptr;
  Entry upper = nullptr;
};

// The sorted entries of a leaf, or the separators of a branch. Child `i` of a branch begins with
// separator `i - 1`. A split moves entries only to a new node on the right.
struct Node {
  int count = 0;
  // The length of the prefix that all keys between the node's fences share.
  uint32_t prefix_bytes = 0;
  // For a leaf, the next leaf.
  Node* next = nullptr;
  uint64_t heads[kSlots];
  Entry entries[kSlots];

  // A binary search without branches, whose outcomes could not be predicted.
  int CountHeadsBelow(uint64_t head) const {
    if (count == 0) return 0;
    int first = 0;
    for (int length = count; length > 1; length -= length / 2) {
      first += (heads[first + length / 2 - 1] < head) * (length / 2);
    }
    return first + (heads[first] < head);
  }

  // Whether the entry at a position is the last one that precedes a key.
  bool IsNextAfter(int at, Slice key) const {
    return at < count && Precedes(KeyOf(entries[at]), key) &&
           (at + 1 == count || !Precedes(KeyOf(entries[at + 1]), key));
  }

  void InsertAt(int at, Entry entry) {
    std::copy_backward(heads + at, heads + count, heads + count + 1);
    std::copy_backward(entries + at, entries + count, entries + count + 1);
    heads[at] = HeadOf(KeyOf(entry), prefix_bytes);
    entries[at] = entry;
    ++count;
  }

  // Lengthens the prefix after a split has brought the fences closer.
  void Narrow(Fences fences) {
    if (fences.lower == nullptr || fences.upper == nullptr) return;
    const size_t shared =
        UserKeyOf(KeyOf(fences.lower)).difference_offset(UserKeyOf(KeyOf(fences.upper)));
    if (shared == prefix_bytes) return;
    prefix_bytes = static_cast<uint32_t>(shared);
    for (int at = 0; at < count; ++at) __builtin_prefetch(entries[at]);
    for (int at = 0; at < count; ++at) heads[at] = HeadOf(KeyOf(entries[at]), prefix_bytes);
  }
};

constexpr Node* kNoNode = nullptr;

struct Branch : Node {
  Node* children[kSlots + 1];
};

#ifdef __GLIBC__
// A shared mutex that admits no new readers while a writer waits. glibc's default prefers readers,
// so overlapping lookups could delay an insert indefinitely. A thread must not lock it twice.
class SharedMutex {
 public:
  SharedMutex() = default;
  SharedMutex(const SharedMutex&) = delete;
  ~SharedMutex() { pthread_rwlock_destroy(&lock_); }

  void lock() { pthread_rwlock_wrlock(&lock_); }
  void unlock() { pthread_rwlock_unlock(&lock_); }
  void lock_shared() { pthread_rwlock_rdlock(&lock_); }
  void unlock_shared() { pthread_rwlock_unlock(&lock_); }

 private:
  pthread_rwlock_t lock_ = PTHREAD_RWLOCK_WRITER_NONRECURSIVE_INITIALIZER_NP;
};
#else
using SharedMutex = std::shared_mutex;
#endif

class BTree final : public MemTableRep {
 public:
  explicit BTree(rocksdb::Allocator* allocator)
      : MemTableRep(allocator), root_(New<Node>()), first_(root_), last_leaf_(root_) {}

  void Insert(rocksdb::KeyHandle handle) override {
    const std::unique_lock lock(mutex_);
    const int count = pending_count_.load(std::memory_order_relaxed);
    pending_[count] = static_cast<Entry>(handle);
    pending_count_.store(count + 1, std::memory_order_relaxed);
    if (count + 1 == kPendingMax) InsertPending();
  }

  void InsertConcurrently(rocksdb::KeyHandle handle) override { Insert(handle); }

  // RocksDB stops counting the arena's memory after this call, so no node may be added later.
  void MarkReadOnly() override { Settle(); }

  bool Contains(Entry entry) const override {
    Cursor cursor(const_cast<BTree&>(*this));
    cursor.Seek(KeyOf(entry), entry);
    return cursor.Valid() && KeyOf(cursor.key()) == KeyOf(entry);
  }

  // The inherited method allocates an iterator for each lookup, and never frees it.
  void Get(const rocksdb::LookupKey& key, void* state, bool (*visit)(void*, Entry)) override {
    if (IsPending(key.user_key())) Settle();
    Cursor cursor(*this);
    cursor.SeekInTree(key.internal_key());
    while (cursor.Valid() && visit(state, cursor.key())) cursor.Next();
  }

  uint64_t ApproximateNumEntries(const Slice& start, const Slice& end) override {
    Settle();
    const std::shared_lock lock(mutex_);
    return static_cast<uint64_t>(std::max(0.0, ShareBefore(end) - ShareBefore(start)) * size_);
  }

  // The nodes are in the arena, which RocksDB counts itself.
  size_t ApproximateMemoryUsage() override { return 0; }

  Iterator* GetIterator(rocksdb::Arena* arena) override {
    if (arena == nullptr) return new Cursor(*this);
    return new (arena->AllocateAligned(sizeof(Cursor))) Cursor(*this);
  }

 private:
  // Iterates over a copy of one leaf at a time, so the lock is held only while a leaf is copied. It
  // may miss entries that are inserted in the meantime, which are newer than the reader's snapshot.
  class Cursor final : public Iterator {
   public:
    explicit Cursor(BTree& tree) : tree_(tree) {}

    bool Valid() const override { return at_ >= 0 && at_ < count_; }
    Entry key() const override { return entries_[at_]; }

    void Next() override {
      if (++at_ + kReadAhead < count_) __builtin_prefetch(entries_[at_ + kReadAhead]);
      if (at_ < count_ || next_ == nullptr) return;
      const std::shared_lock lock(tree_.mutex_);
      Copy(*next_, 0);
      for (int at = 0; at <= kReadAhead && at < count_; ++at) __builtin_prefetch(entries_[at]);
    }

    void Prev() override {
      if (--at_ >= 0) return;
      const Slice key = KeyOf(entries_[0]);
      const std::shared_lock lock(tree_.mutex_);
      const Node& leaf = tree_.LeafBefore(key);
      Copy(leaf, tree_.CountBefore(leaf, key) - 1);
    }

    // The encoded key takes precedence, because batched lookups leave `plain` empty.
    void Seek(const Slice& plain, Entry encoded) override {
      tree_.Settle();
      SeekInTree(encoded != nullptr ? KeyOf(encoded) : plain);
    }

    // Like `Seek`, but ignores the pending entries.
    void SeekInTree(Slice key) {
      const std::shared_lock lock(tree_.mutex_);
      const Node& leaf = tree_.LeafBefore(key);
      const int at = tree_.CountBefore(leaf, key);
      at == leaf.count && leaf.next != nullptr ? Copy(*leaf.next, 0) : Copy(leaf, at);
    }

    void SeekForPrev(const Slice& plain, Entry encoded) override {
      const Slice key = encoded != nullptr ? KeyOf(encoded) : plain;
      Seek(key, nullptr);
      if (!Valid()) SeekToLast();
      while (Valid() && Precedes(key, KeyOf(entries_[at_]))) Prev();
    }

    void SeekToFirst() override {
      tree_.Settle();
      const std::shared_lock lock(tree_.mutex_);
      Copy(*tree_.first_, 0);
    }

    void SeekToLast() override {
      tree_.Settle();
      const std::shared_lock lock(tree_.mutex_);
      const Node* node = tree_.root_;
      for (int height = tree_.height_; height > 0; --height) {
        node = static_cast<const Branch*>(node)->children[node->count];
      }
      Copy(*node, node->count - 1);
    }

   private:
    static constexpr int kReadAhead = 6;

    void Copy(const Node& leaf, int at) {
      std::copy_n(leaf.entries, leaf.count, entries_);
      count_ = leaf.count;
      next_ = leaf.next;
      at_ = at;
    }

    BTree& tree_;
    Entry entries_[kSlots];
    int count_ = 0;
    int at_ = 0;
    const Node* next_ = nullptr;
  };

  // Whether a version of a user's key has not been added to the tree yet.
  bool IsPending(Slice user_key) const {
    if (pending_count_.load(std::memory_order_acquire) == 0) return false;
    const std::shared_lock lock(mutex_);
    const auto matches = [&](Entry entry) { return UserKeyOf(KeyOf(entry)) == user_key; };
    return std::any_of(pending_, pending_ + pending_count_.load(std::memory_order_relaxed), matches);
  }

  // Ensures that every entry that was inserted before this call is in the tree.
  void Settle() {
    if (pending_count_.load(std::memory_order_acquire) == 0) return;
    const std::unique_lock lock(mutex_);
    InsertPending();
  }

  // Moves the pending entries to the tree. The caller holds the exclusive lock.
  void InsertPending() {
    const int count = pending_count_.load(std::memory_order_relaxed);
    // The leaf of each entry, or null if it must be searched for when the entry is inserted.
    Node* leaves[kPendingMax] = {};
    if (count > 1 && !IsInLastLeaf(KeyOf(pending_[count - 1]))) PrefetchLeaves(leaves, count);
    const Node* previous = nullptr;
    int slot = 0;
    for (int at = 0; at < count; ++at) {
      const Slice key = KeyOf(pending_[at]);
      Node* leaf = leaves[at];
      if (leaf == nullptr || leaf->count == kSlots) {
        // A split moves some of the leaf's keys.
        if (leaf != nullptr) std::replace(leaves + at, leaves + count, leaf, kNoNode);
        if (last_leaf_->count == kSlots || !IsInLastLeaf(key)) FindLeaf(key);
        leaf = last_leaf_;
      }
      // In a sorted batch, most keys directly follow the previous one.
      slot = leaf == previous && leaf->IsNextAfter(slot, key) ? slot + 1 : CountBefore(*leaf, key);
      previous = leaf;
      leaf->InsertAt(slot, pending_[at]);
      trailer_max_ = std::max(trailer_max_, TrailerOf(key));
    }
    size_ += count;
    pending_count_.store(0, std::memory_order_release);
  }

  // Finds the leaves of the pending entries one level at a time, so that a node is loaded while the
  // other entries are searched for.
  void PrefetchLeaves(Node** nodes, int count) const {
    std::fill_n(nodes, count, root_);
    for (int height = height_; height > 0; --height) {
      for (int at = 0; at < count; ++at) {
        const auto& parent = static_cast<const Branch&>(*nodes[at]);
        nodes[at] = parent.children[CountBefore(parent, KeyOf(pending_[at]))];
        Prefetch(nodes[at]);
      }
    }
  }

  // Whether a key belongs in the leaf of the last search, as most keys of a sorted load do.
  bool IsInLastLeaf(Slice key) const {
    const auto [lower, upper] = last_fences_;
    return (upper == nullptr || Precedes(key, KeyOf(upper))) &&
           (lower == nullptr || Precedes(KeyOf(lower), key));
  }

  // Makes `last_leaf_` the leaf for a new key, and ensures that it has a free slot.
  void FindLeaf(Slice key) {
    if (root_->count == kSlots) {
      Branch* root = New<Branch>();
      root->children[0] = root_;
      root_ = root;
      ++height_;
    }
    // Full nodes are split on the way down, so a parent always has a free slot.
    Node* node = root_;
    Fences fences;
    for (int height = height_; height > 0; --height) {
      auto& parent = static_cast<Branch&>(*node);
      int at = CountBefore(parent, key);
      Prefetch(parent.children[at]);
      if (parent.children[at]->count == kSlots) {
        Split(parent, at, FencesOf(parent, at, fences), height > 1);
        at = CountBefore(parent, key);
      }
      fences = FencesOf(parent, at, fences);
      node = parent.children[at];
    }
    last_leaf_ = node;
    last_fences_ = fences;
  }

  template <typename T>
  T* New() {
    return new (allocator_->AllocateAligned(sizeof(T))) T;
  }

  // Requests all cache lines of a node together, so that a search waits for memory only once.
  static void Prefetch(const Node* node) {
    for (size_t at = 0; at < sizeof(Node); at += 64) {
      __builtin_prefetch(reinterpret_cast<const char*>(node) + at);
    }
  }

  static Fences FencesOf(const Branch& parent, int child, Fences outer) {
    return {child > 0 ? parent.entries[child - 1] : outer.lower,
            child < parent.count ? parent.entries[child] : outer.upper};
  }

  // Returns the number of the node's entries that precede a key between the node's fences. Only
  // entries with the same head are read.
  int CountBefore(const Node& node, Slice key) const {
    const uint64_t head = HeadOf(key, node.prefix_bytes);
    const int below = node.CountHeadsBelow(head);
    if (below == node.count || node.heads[below] != head) return below;
    // The entries with this head are older versions of the same key.
    if ((head & 0xff) != kTruncated && TrailerOf(key) >= trailer_max_) return below;
    // The last byte of a head is a length, so the addition cannot overflow.
    const int up_to = node.CountHeadsBelow(head + 1);
    const auto precedes = [&](Entry entry) { return Precedes(KeyOf(entry), key); };
    const Entry* found = std::partition_point(node.entries + below, node.entries + up_to, precedes);
    return static_cast<int>(found - node.entries);
  }

  // Returns the leaf with the last entry that precedes a key, or else the first leaf.
  const Node& LeafBefore(Slice key) const {
    const Node* node = root_;
    for (int height = height_; height > 0; --height) {
      node = static_cast<const Branch*>(node)->children[CountBefore(*node, key)];
      Prefetch(node);
    }
    return *node;
  }

  // Estimates the fraction of all entries that precede a key.
  double ShareBefore(Slice key) const {
    const Node* node = root_;
    double before = 0, share = 1;
    for (int height = height_; height > 0; --height) {
      const int at = CountBefore(*node, key);
      share /= node->count + 1;
      before += share * at;
      node = static_cast<const Branch*>(node)->children[at];
    }
    return before + share * CountBefore(*node, key) / std::max(node->count, 1);
  }

  // Moves the upper half of a full child to a new node.
  void Split(Branch& parent, int at, Fences fences, bool is_branch) {
    constexpr int kKept = kSlots / 2;
    Node& left = *parent.children[at];
    Node& right = is_branch ? *New<Branch>() : *New<Node>();
    // A branch passes the separator up, whereas a leaf also keeps it as an entry.
    const Entry separator = left.entries[kKept];
    const int moved_from = is_branch ? kKept + 1 : kKept;
    right.count = kSlots - moved_from;
    right.prefix_bytes = left.prefix_bytes;
    std::copy_n(left.heads + moved_from, right.count, right.heads);
    std::copy_n(left.entries + moved_from, right.count, right.entries);
    if (is_branch) {
      std::copy_n(static_cast<Branch&>(left).children + moved_from, right.count + 1,
                  static_cast<Branch&>(right).children);
    } else {
      right.next = left.next;
      left.next = &right;
    }
    left.count = kKept;
    left.Narrow({fences.lower, separator});
    right.Narrow({separator, fences.upper});
    Node** children = parent.children;
    std::copy_backward(children + at + 1, children + parent.count + 1, children + parent.count + 2);
    children[at + 1] = &right;
    parent.InsertAt(at, separator);
  }

  mutable SharedMutex mutex_;
  Node* root_;
  const Node* const first_;
  Node* last_leaf_;
  Fences last_fences_;
  // The number of levels of branches.
  int height_ = 0;
  size_t size_ = 0;
  uint64_t trailer_max_ = 0;
  // Entries that are not in the tree yet. The count changes only under the exclusive lock.
  Entry pending_[kPendingMax];
  std::atomic<int> pending_count_ = 0;
};

class Factory final : public rocksdb::MemTableRepFactory {
 public:
  static constexpr char kName[] = "BrecciaBTree";

  using MemTableRepFactory::CreateMemTableRep;
  MemTableRep* CreateMemTableRep(const MemTableRep::KeyComparator&,
                                 rocksdb::Allocator* allocator, const rocksdb::SliceTransform*,
                                 rocksdb::Logger*) override {
    return new BTree(allocator);
  }

  const char* Name() const override { return kName; }
  bool IsInsertConcurrentlySupported() const override { return true; }
};

}  // namespace

// Makes the tree available to the option `memtable_factory`.
extern "C" void breccia_register_memtable() {
  rocksdb::ObjectLibrary::Default()->AddFactory<rocksdb::MemTableRepFactory>(
      Factory::kName, [](const std::string&, std::unique_ptr<rocksdb::MemTableRepFactory>* owner,
                         std::string*) {
        *owner = std::make_unique<Factory>();
        return owner->get();
      });
}
