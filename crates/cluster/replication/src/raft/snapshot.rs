//! Snapshots of a shard's files, for replicas that are too far behind to catch up from the log.
//!
//! The files are exported on demand, and kept for a while because a failed transfer is retried
//! immediately.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use breccia_types::{LogIndex, ReplicaId, ShardId};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::machine::{Position, unreadable};
use super::pool::MachineHandle;
use crate::consensus::ApplyError;

/// Time for which an export can be reused after it was created.
const EXPORT_KEPT: Duration = Duration::from_secs(60);

/// The files of a shard at one position. They are removed when the last reference is dropped.
pub(crate) struct Export {
    folder: Folder,
    position: Bytes,
    index: LogIndex,
    made: Instant,
}

/// Files that came from another replica, complete and verified. Removed when dropped.
pub(crate) struct Incoming {
    folder: Folder,
    position: Bytes,
}

/// A directory that is removed on drop, on a thread that may block.
pub(crate) struct Folder(PathBuf);

impl Folder {
    /// Creates an empty directory.
    pub(crate) fn create(path: PathBuf) -> io::Result<Self> {
        std::fs::create_dir_all(&path)?;
        Ok(Self(path))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let folder = std::mem::take(&mut self.0);
        let remove = move || {
            if let Err(error) = std::fs::remove_dir_all(&folder) {
                tracing::warn!(folder = %folder.display(), %error, "cannot remove a directory");
            }
        };
        match Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(remove)),
            Err(_) => remove(),
        }
    }
}

impl Export {
    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) const fn position(&self) -> &Bytes {
        &self.position
    }

    pub(crate) const fn index(&self) -> LogIndex {
        self.index
    }
}

impl Incoming {
    pub(crate) const fn new(folder: Folder, position: Bytes) -> Self {
        Self { folder, position }
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) const fn position(&self) -> &Bytes {
        &self.position
    }
}

impl fmt::Debug for Export {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Export({} at {})", self.folder().display(), self.index)
    }
}

impl fmt::Debug for Incoming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Incoming({})", self.folder().display())
    }
}

/// A replica's exports: at most one is offered at a time.
#[derive(Debug)]
pub(crate) struct Exports {
    shard: ShardId,
    replica: ReplicaId,
    root: PathBuf,
    /// Time within which a failed transfer is retried.
    retry: Duration,
    /// Held while an export is being created, so that concurrent callers share it.
    making: tokio::sync::Mutex<()>,
    current: Mutex<Current>,
    /// Counter that names the export directories.
    count: AtomicU64,
    /// The last entry that was purged from the log.
    purged: AtomicU64,
}

#[derive(Debug, Default)]
struct Current {
    /// The applied index of the export that is being created, if there is one.
    begun: Option<LogIndex>,
    offer: Option<Offer>,
}

#[derive(Debug)]
struct Offer {
    export: Arc<Export>,
    taken: Instant,
    is_reusable: bool,
}

impl Exports {
    /// Starts without any exports. Their directories will be created in `root`.
    pub(crate) fn new(shard: ShardId, replica: ReplicaId, root: PathBuf, retry: Duration) -> Self {
        Self {
            shard,
            replica,
            root,
            retry,
            making: tokio::sync::Mutex::default(),
            current: Mutex::default(),
            count: AtomicU64::new(0),
            purged: AtomicU64::new(0),
        }
    }

    /// Discards the current export.
    pub(crate) fn forget(&self) {
        self.current.lock().offer = None;
    }

    /// Stops offering the current export. It still holds back the log for running transfers.
    pub(crate) fn expire(&self) {
        if let Some(offer) = &mut self.current.lock().offer {
            offer.is_reusable = false;
        }
    }

    /// Records that the log begins after `index`. Older exports are no longer offered.
    pub(crate) fn on_purged(&self, index: LogIndex) {
        self.purged.fetch_max(index.get(), Ordering::AcqRel);
    }

    /// The index after which the log must be kept for a replica that is receiving an export or is
    /// about to. Also drops an expired export.
    pub(crate) fn floor(&self) -> Option<LogIndex> {
        let mut current = self.current.lock();
        let is_on_its_way = |offer: &Offer| {
            Arc::strong_count(&offer.export) > 1 || offer.taken.elapsed() < self.retry
        };
        let is_over =
            |offer: &mut Offer| !is_on_its_way(offer) && offer.export.made.elapsed() > EXPORT_KEPT;
        current.offer.take_if(is_over);
        let offered = current.offer.as_ref().filter(|offer| is_on_its_way(offer));
        let offered = offered.map(|offer| offer.export.index);
        offered.into_iter().chain(current.begun).min()
    }

    /// Returns an export of the shard. The current export is reused if the log continues after it.
    pub(crate) async fn get(
        self: &Arc<Self>,
        machine: &MachineHandle,
    ) -> Result<Arc<Export>, ApplyError> {
        let _making = self.making.lock().await;
        if let Some(export) = self.offered() {
            return Ok(export);
        }
        // Flush first, so that less must be written while the state machine is paused.
        machine.with_store(|store| store.durable_position()).await?;
        let (exports, machine) = (Arc::clone(self), machine.clone());
        let made = tokio::task::spawn_blocking(move || exports.make(&machine)).await;
        made.unwrap_or_else(|error| Err(ApplyError::Storage { reason: error.to_string() }))
    }

    fn offered(&self) -> Option<Arc<Export>> {
        let purged = LogIndex::new(self.purged.load(Ordering::Acquire));
        let mut current = self.current.lock();
        let offer = current.offer.as_mut().filter(|offer| offer.is_reusable)?;
        let is_useful = offer.export.made.elapsed() <= EXPORT_KEPT && offer.export.index >= purged;
        is_useful.then(|| {
            offer.taken = Instant::now();
            Arc::clone(&offer.export)
        })
    }

    /// Creates an export and offers it. Blocks while the shard's data is read, but pauses the state
    /// machine only until the export's position is fixed.
    fn make(&self, machine: &MachineHandle) -> Result<Arc<Export>, ApplyError> {
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        let folder = self.root.join(format!("{}-{}-{number}", self.shard, self.replica));
        let folder = Folder::create(folder)
            .map_err(|error| ApplyError::Storage { reason: error.to_string() })?;
        let held = machine.hold();
        let (store, mut held, mut settled) = (held.store()?, Some(held), None);
        let exported = store.export(folder.path(), &mut |position: Bytes| {
            let decoded = Position::decode(position.clone()).map(|position| position.log_id.index);
            self.current.lock().begun = decoded.as_ref().ok().copied();
            settled = Some((position, decoded));
            held = None;
        });
        let mut current = self.current.lock();
        current.begun = None;
        exported?;
        let unsettled =
            || ApplyError::Storage { reason: "the export did not report its position".to_owned() };
        let (position, index) = settled.ok_or_else(unsettled)?;
        let index = index.map_err(unreadable)?;
        let export = Arc::new(Export { folder, position, index, made: Instant::now() });
        let taken = Instant::now();
        current.offer = Some(Offer { export: Arc::clone(&export), taken, is_reusable: true });
        Ok(export)
    }
}
