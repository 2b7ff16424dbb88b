//! Remembers which shards have a damaged file, and keeps that file from stopping the other shards.
//!
//! RocksDB rejects all writes once a compaction has read a damaged block. A failed compaction
//! changes nothing, so the listener can safely clear that error. RocksDB would then retry every
//! second, and eventually stall all writes because the shard's compactions are behind. Disabling
//! the shard's automatic compactions prevents both.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, c_char};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once, OnceLock, Weak};

use parking_lot::Mutex;
use rocksdb::Options;

use crate::error::StoreError;
use crate::export::{sync_directory, sync_file};
use crate::transient::transient_remedy;

use super::OpenDatabase;
use super::generation::Family;
use super::resumable::resumable_options;
use super::verify::BAD_SECTOR;

/// The start of a marker file's name, which continues with the name of the damaged family. A marker
/// is not a record, because the damage may be stalling the database's writes.
const MARKER_PREFIX: &str = "DAMAGED.";
/// The messages of `page_cache.cc` and of RocksDB for a failed read.
const FAILED_READS: [&str; 2] = ["While reading at", "While pread"];

/// The databases of this process, by the number with which their listeners identify them.
static DATABASES: Mutex<BTreeMap<u64, Weak<KnownDamage>>> = Mutex::new(BTreeMap::new());

unsafe extern "C" {
    safe fn breccia_register_damage(
        attribute: unsafe extern "C" fn(u64, *const c_char, *const c_char) -> bool,
    );
}

/// The damaged shards of a database.
pub(super) struct KnownDamage {
    path: PathBuf,
    database: OnceLock<Weak<OpenDatabase>>,
    /// Never locked during I/O.
    found: Mutex<BTreeMap<Family, Damage>>,
    applied: Mutex<Applied>,
}

#[derive(Clone)]
struct Damage {
    detail: String,
    /// Whether a compaction has failed since the database was opened.
    blocks_compaction: bool,
}

/// The families that have a marker file, and those whose compactions are disabled.
struct Applied {
    marked: BTreeSet<Family>,
    paused: BTreeSet<Family>,
}

impl KnownDamage {
    /// Reads the markers in a database's directory.
    pub(super) fn load(path: &Path) -> Arc<Self> {
        let markers = fs::read_dir(path).into_iter().flatten().flatten().filter_map(|file| {
            let family = Family::parse(file.file_name().to_str()?.strip_prefix(MARKER_PREFIX)?)?;
            // A full disk or a crash can leave a marker empty.
            let detail = fs::read_to_string(file.path()).ok().filter(|it| !it.is_empty());
            let detail = detail.unwrap_or_else(|| "`breccia check` names the file".to_owned());
            Some((family, Damage { detail, blocks_compaction: false }))
        });
        let found: BTreeMap<_, _> = markers.collect();
        let applied = Applied { marked: found.keys().copied().collect(), paused: BTreeSet::new() };
        Arc::new(Self {
            path: path.to_owned(),
            database: OnceLock::new(),
            found: Mutex::new(found),
            applied: Mutex::new(applied),
        })
    }

    /// Returns [`resumable_options`] with the listener of `damage.cc`, which reports to this value.
    pub(super) fn listening_options(self: &Arc<Self>) -> Result<Options, StoreError> {
        static REGISTER: Once = Once::new();
        REGISTER.call_once(|| breccia_register_damage(attribute));
        let mut databases = DATABASES.lock();
        let number = databases.keys().next_back().map_or(1, |last| last + 1);
        databases.retain(|_, known| known.strong_count() > 0);
        databases.insert(number, Arc::downgrade(self));
        let listeners = format!("listeners=BrecciaResumable:BrecciaDamage_{number}");
        let options = resumable_options()?.get_options_from_string(listeners);
        options.map_err(|error| StoreError::from_rocks_log(&error, "configure RocksDB"))
    }

    pub(super) fn attach(&self, database: &Arc<OpenDatabase>) {
        self.database.get_or_init(|| Arc::downgrade(database));
        self.apply();
    }

    pub(super) fn of(&self, family: Family) -> Option<String> {
        self.found.lock().get(&family).map(|damage| damage.detail.clone())
    }

    /// Records damage without blocking.
    pub(super) fn note(self: &Arc<Self>, family: Family, detail: &str, is_compaction: bool) {
        let mut found = self.found.lock();
        if found.contains_key(&family) && !is_compaction {
            return;
        }
        let damage = Damage { detail: detail.to_owned(), blocks_compaction: is_compaction };
        found.insert(family, damage);
        drop(found);
        let shard = family.shard;
        tracing::error!(%shard, detail, "the replica is damaged; run `breccia doctor`");
        // A runtime thread must not block, and a compaction must not hold the last reference to
        // its own database.
        let (known, thread) = (Arc::clone(self), std::thread::Builder::new().name("damage".into()));
        if let Err(error) = thread.spawn(move || known.apply()) {
            tracing::warn!(%shard, %error, "cannot record the damage on disk");
        }
    }

    /// Forgets the damage of a family that is intact again, or has been dropped.
    pub(super) fn clear(&self, family: Family) {
        if self.found.lock().remove(&family).is_some() {
            self.apply();
        }
    }

    /// Brings the markers and the compaction options up to date. The next call retries a failed
    /// step.
    pub(super) fn apply(&self) {
        let mut applied = self.applied.lock();
        let Some(database) = self.database.get().and_then(Weak::upgrade) else { return };
        let mut found = self.found.lock().clone();
        found.retain(|family, _| database.cf_handle(&family.to_string()).is_some());
        let Applied { marked, paused } = &mut *applied;
        paused.retain(|it| found.contains_key(it) || !set_paused(&database, *it, false));
        marked.retain(|it| found.contains_key(it) || fs::remove_file(self.marker(*it)).is_err());
        for (family, Damage { detail, blocks_compaction }) in found {
            if blocks_compaction {
                // The option can take effect even if RocksDB then fails to save it.
                set_paused(&database, family, true);
                paused.insert(family);
            }
            let marker = self.marker(family);
            marked.insert(family);
            if !marker.exists()
                && let Err(error) = fs::write(&marker, detail)
                    .and_then(|()| sync_file(&marker))
                    .and_then(|()| sync_directory(&self.path))
            {
                tracing::warn!(%family, %error, "cannot record the damage on disk");
            }
        }
    }

    fn marker(&self, family: Family) -> PathBuf {
        self.path.join(format!("{MARKER_PREFIX}{family}"))
    }
}

/// Disables or enables a family's automatic compactions, and returns whether that succeeded.
fn set_paused(database: &OpenDatabase, family: Family, is_paused: bool) -> bool {
    let Some(handle) = database.cf_handle(&family.to_string()) else { return true };
    let option = ("disable_auto_compactions", if is_paused { "true" } else { "false" });
    let result = database.set_options_cf(&handle, &[option]);
    result.inspect_err(|error| tracing::warn!(%family, %error, "cannot switch compactions")).is_ok()
}

/// Records the error of a compaction if it is damage in a shard, and returns whether it is.
///
/// # Safety
/// `family` and `error` must be C strings.
unsafe extern "C" fn attribute(database: u64, family: *const c_char, error: *const c_char) -> bool {
    // SAFETY: the caller guarantees it.
    let [family, error] = [family, error].map(|it| unsafe { CStr::from_ptr(it) }.to_string_lossy());
    let known = DATABASES.lock().get(&database).and_then(Weak::upgrade);
    match known.zip(Family::parse(&family)) {
        Some((known, family)) if is_damage(&error) => {
            known.note(family, &error, true);
            true
        }
        _ => false,
    }
}

/// Whether an error says that a file is corrupt, is missing, or has a sector that cannot be read.
fn is_damage(error: &str) -> bool {
    let is_missing = error.contains("No such file") && error.contains(".sst");
    let is_unreadable =
        error.contains(BAD_SECTOR) && FAILED_READS.iter().any(|it| error.contains(it));
    // RocksDB reports some files that it cannot open as corrupt.
    transient_remedy(error).is_none()
        && (error.starts_with("Corruption") || is_missing || is_unreadable)
}
