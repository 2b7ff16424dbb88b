//! The values that are cached for segments: in memory, and on disk when memory is full.
//!
//! A value is written to a file of its own when it is evicted from memory. The file holds the
//! encoded value, followed by the description of its segment. The file's checksum stays in memory,
//! so a file that is damaged, missing or replaced is only a cache miss.

use std::any::Any;
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::Read;
use std::sync::{Arc, OnceLock};

use breccia_types::Timestamp;
use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use quick_cache::{DefaultHashBuilder, Lifecycle, OptionsBuilder, Weighter};

use super::SegmentVersion;
use crate::scratch::{Scratch, ScratchFile};
use crate::table::Segment;

/// The approximate fixed overhead of a value in memory, in bytes.
const OVERHEAD_BYTES: usize = 256;
/// The approximate memory for the entry of a file, in bytes.
const FILE_ENTRY_BYTES: usize = 160;

/// A value that can be cached in a file.
pub trait Storable: Any + Send + Sync + Sized {
    /// Encodes the value. Returns `None` if that fails.
    fn encode(&self) -> Option<Vec<u8>>;

    /// Decodes what [`Storable::encode`] has encoded in this process.
    fn decode(bytes: Bytes) -> Option<Self>;
}

impl Storable for () {
    fn encode(&self) -> Option<Vec<u8>> {
        Some(Vec::new())
    }

    fn decode(_: Bytes) -> Option<Self> {
        Some(())
    }
}

type AnyValue = Arc<dyn Any + Send + Sync>;

/// The methods of a [`Storable`] type, for values whose type is erased.
pub(crate) struct Codec {
    encode: fn(&AnyValue) -> Option<Vec<u8>>,
    decode: fn(Bytes) -> Option<AnyValue>,
}

impl Codec {
    pub(crate) const fn of<T: Storable>() -> &'static Self {
        &const {
            Self {
                encode: |value| value.downcast_ref::<T>()?.encode(),
                decode: |bytes| Some(Arc::new(T::decode(bytes)?)),
            }
        }
    }
}

/// A value derived from the rows of a segment.
#[derive(Clone)]
pub(crate) struct CachedValue {
    pub(crate) segment: Segment,
    pub(crate) value: AnyValue,
    pub(crate) bytes: usize,
    /// How to write the value to a file; `None` if that is impossible, or has been done.
    pub(crate) codec: Option<&'static Codec>,
}

/// The id of a segment, and the name of a value.
type Key = (u64, Arc<str>);

/// The cached values of all shards of a node.
pub(crate) struct Values {
    memory: Cache<Key, CachedValue, MemoryWeighter, DefaultHashBuilder, Evictions>,
    /// The memory for the entries of files, in bytes.
    entries_bytes: usize,
    disk: OnceLock<Disk>,
    /// The segments that have ceased to exist since the cache was last trimmed.
    removed: Mutex<HashSet<u64>>,
    /// The limits of the last purge, which also apply to the values that are evicted later.
    purged: Mutex<Option<Purge>>,
}

/// Determines which values may be on disk, so that deleted rows do not stay there.
pub(crate) struct Purge {
    /// For each segment, the number of a write that a value must include.
    pub(crate) written: HashMap<u64, u64>,
    /// A value must have no row that had expired by this time.
    pub(crate) expired_by: Timestamp,
}

impl Purge {
    fn spares(&self, version: SegmentVersion, expires_at: Timestamp) -> bool {
        expires_at > self.expired_by
            && self.written.get(&version.id).is_none_or(|written| version.written >= *written)
    }
}

struct Disk {
    scratch: Arc<Scratch>,
    files: Cache<Key, Arc<ValueFile>, FileWeighter, DefaultHashBuilder, Evictions>,
}

struct ValueFile {
    file: ScratchFile,
    version: SegmentVersion,
    expires_at: Timestamp,
    value_bytes: usize,
    checksum: u32,
    codec: &'static Codec,
}

impl Values {
    pub(super) fn new(values_bytes: usize, entries_bytes: usize) -> Self {
        let memory = cache(values_bytes as u64, MemoryWeighter);
        Self {
            memory,
            entries_bytes,
            disk: OnceLock::new(),
            removed: Mutex::default(),
            purged: Mutex::default(),
        }
    }

    pub(crate) fn store_in(&self, scratch: &Arc<Scratch>) {
        let capacity = scratch.budget_bytes() / 2;
        let files_max = (self.entries_bytes / FILE_ENTRY_BYTES).max(1) as u64;
        let files = cache(capacity, FileWeighter { weight_min: capacity / files_max });
        self.disk.get_or_init(|| Disk { scratch: Arc::clone(scratch), files });
    }

    /// Returns the memory that the values and the entries of their files use, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let files = self.disk.get().map_or(0, |disk| disk.files.len());
        self.memory.weight() + (files * FILE_ENTRY_BYTES) as u64
    }

    /// Returns the value for any version of a segment.
    pub(super) fn get(&self, id: u64, name: &Arc<str>) -> Option<CachedValue> {
        let key = (id, Arc::clone(name));
        if let Some(value) = self.memory.get(&key) {
            return Some(value);
        }
        let files = &self.disk.get()?.files;
        let file = files.get(&key)?;
        let Some(value) = file.read() else {
            tracing::debug!(path = %file.file.path().display(), "a cached column is damaged");
            files.remove(&key);
            return None;
        };
        self.insert_in_memory(key, value.clone());
        Some(value)
    }

    /// Whether a value is cached for this version of a segment. Reads no file.
    pub(super) fn contains(&self, version: SegmentVersion, name: &Arc<str>) -> bool {
        let key = (version.id, Arc::clone(name));
        let on_disk = || Some(self.disk.get()?.files.get(&key)?.version);
        self.memory.get(&key).map_or_else(on_disk, |it| it.segment.version) == Some(version)
    }

    pub(super) fn insert(&self, id: u64, name: &Arc<str>, value: CachedValue) {
        let key = (id, Arc::clone(name));
        if let Some(disk) = self.disk.get() {
            disk.files.remove(&key);
        }
        self.insert_in_memory(key, value);
    }

    fn insert_in_memory(&self, key: Key, value: CachedValue) {
        let (version, mut evicted) = (value.segment.version, Vec::new());
        self.memory.insert_with_lifecycle(key.clone(), value, &mut evicted);
        let Some(disk) = self.disk.get() else { return };
        for (other, value) in evicted {
            // The value that was just replaced is reported too.
            let is_replaced = other == key
                && (value.segment.version != version || self.memory.contains_key(&key));
            if !is_replaced
                && !self.is_purged(&value.segment)
                && let Some(file) = ValueFile::write(&value, &disk.scratch)
            {
                disk.files.insert(other, Arc::new(file));
            }
        }
    }

    fn is_purged(&self, segment: &Segment) -> bool {
        let purged = self.purged.lock();
        let known = purged.as_ref().zip(segment.version);
        known.is_some_and(|(purge, version)| !purge.spares(version, segment.expires_at()))
    }

    /// Removes the files that a purge does not spare, and those of segments that it does not list.
    pub(crate) fn purge(&self, purge: Purge) {
        let Some(disk) = self.disk.get() else { return };
        let mut purged = self.purged.lock();
        let purge = purged.insert(purge);
        disk.files.retain(|(id, _), file| {
            purge.written.contains_key(id) && purge.spares(file.version, file.expires_at)
        });
    }

    /// Notes that a segment no longer exists. Without files, its values are simply evicted in time.
    pub(super) fn forget(&self, id: u64) {
        if self.disk.get().is_some() {
            self.removed.lock().insert(id);
        }
    }

    pub(crate) fn trim(&self) {
        let Some(Disk { scratch, files }) = self.disk.get() else { return };
        let removed = std::mem::take(&mut *self.removed.lock());
        if scratch.used_bytes() > scratch.allowed_bytes() {
            files.clear();
        }
        if !removed.is_empty() {
            self.memory.retain(|(id, _), _| !removed.contains(id));
            files.retain(|(id, _), _| !removed.contains(id));
        }
    }
}

impl ValueFile {
    fn write(value: &CachedValue, scratch: &Arc<Scratch>) -> Option<Self> {
        // On a disk that is filling up, the other half is kept for spilled rows.
        let is_shrunk = scratch.allowed_bytes() < scratch.budget_bytes();
        if is_shrunk && scratch.used_bytes() >= scratch.allowed_bytes() / 2 {
            return None;
        }
        let (codec, version) = (value.codec?, value.segment.version?);
        let mut contents = (codec.encode)(&value.value)?;
        let (value_bytes, file) = (contents.len(), scratch.file());
        value.segment.encode(&mut contents);
        file.append(&contents).ok()?;
        let checksum = crc32c::crc32c(&contents);
        Some(Self {
            file,
            version,
            expires_at: value.segment.expires_at(),
            value_bytes,
            checksum,
            codec,
        })
    }

    fn read(&self) -> Option<CachedValue> {
        let bytes = usize::try_from(self.file.bytes()).ok()?;
        // Zeroing the buffer first would take a tenth of a scan that reads such files.
        let mut contents = Vec::with_capacity(bytes);
        let mut file = File::open(self.file.path()).ok()?.take(self.file.bytes());
        file.read_to_end(&mut contents).ok()?;
        (contents.len() == bytes && crc32c::crc32c(&contents) == self.checksum).then_some(())?;
        let mut contents = Bytes::from(contents);
        let value = (self.codec.decode)(contents.split_to(self.value_bytes))?;
        let segment = Segment::decode(contents, self.version).ok()?;
        Some(CachedValue { segment, value, bytes, codec: None })
    }
}

#[expect(clippy::expect_used, reason = "building cannot fail once the capacity is set")]
fn cache<V: Clone, W: Weighter<Key, V> + Clone>(
    capacity: u64,
    weighter: W,
) -> Cache<Key, V, W, DefaultHashBuilder, Evictions> {
    let options = OptionsBuilder::new().shards(1).weight_capacity(capacity).build();
    let options = options.expect("a capacity");
    Cache::with_options(options, weighter, DefaultHashBuilder::default(), Evictions)
}

/// Collects evicted entries, so that their files are written or removed outside the cache's lock.
#[derive(Clone)]
struct Evictions;

impl<V> Lifecycle<Key, V> for Evictions {
    type RequestState = Vec<(Key, V)>;

    fn on_evict(&self, evicted: &mut Self::RequestState, key: Key, value: V) {
        evicted.push((key, value));
    }
}

#[derive(Clone)]
struct MemoryWeighter;

impl Weighter<Key, CachedValue> for MemoryWeighter {
    fn weight(&self, (_, name): &Key, kept: &CachedValue) -> u64 {
        let Segment { last_key, blocks, .. } = &kept.segment;
        (kept.bytes + last_key.len() + size_of_val(&**blocks) + name.len() + OVERHEAD_BYTES) as u64
    }
}

#[derive(Clone)]
struct FileWeighter {
    /// Limits the number of files, and thereby the memory for their entries.
    weight_min: u64,
}

impl Weighter<Key, Arc<ValueFile>> for FileWeighter {
    fn weight(&self, _: &Key, stored: &Arc<ValueFile>) -> u64 {
        stored.file.allocated_bytes().max(self.weight_min)
    }
}
