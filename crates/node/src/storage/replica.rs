//! A shard's replica on this node: its data, and the state machine that its log drives.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use breccia_replication::ApplyError;
use breccia_replication::raft::{MachineSource, ReplicaMachine, ReplicaStore};
use breccia_service::applied::{read_durable_position, read_position};
use breccia_service::commit::CommitCounts;
use breccia_service::machine::read_applied;
use breccia_service::transactions::Locks;
use breccia_service::{DroppedTables, Services, ShardMachine, builds, passes};
use breccia_store::{Durability, Engine, RowMarks, ShardEngine, StoreError};
use breccia_types::{Entry, Level, Outcome, ReplicaId, RequestError, ShardId, TableId};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::feed_progress::FeedProgress;
use super::waits::Waits;
use crate::base::view::ClusterView;
use crate::storage::health::{NodeHealth, RESTART, ShardHealth};

/// The most fuel that functions should have to spend again after a crash: about half a second.
const FUEL_AT_RISK_MAX: u64 = 200_000_000;

/// A shard's data on this node. It outlives the state machine, which is reopened after a failure.
pub(crate) struct ShardData {
    pub(crate) id: ShardId,
    pub(crate) health: ShardHealth,
    /// The marks on the rows of all shards of this node, which therefore survive a split.
    pub(crate) marks: Arc<RowMarks>,
    pub(crate) feeds: FeedProgress,
    pub(crate) waits: Arc<Waits>,
    locks: Locks,
    engine: Arc<ArcSwap<Arc<dyn ShardEngine>>>,
    /// The tables that the shard knows to be dropped. A table is added before its rows are deleted.
    dropped: ArcSwap<DroppedTables>,
    /// The number of commits in each lane of the shard. It may lag behind the state machine.
    commits: ArcSwap<CommitCounts>,
    /// The shard's feature level; the initial level until the state machine is open.
    level: AtomicU16,
    /// The fuel used by functions that would run again if the process crashed now.
    fuel_at_risk: AtomicU64,
    /// Whether the replica has applied the seal of a split.
    is_sealed: AtomicBool,
    /// Whether a seal is on its way through the log. Read-locked while a write is queued.
    is_sealing: RwLock<bool>,
    /// The least memory that the write buffers have taken, which is their size without rows.
    buffer_bytes_min: AtomicU64,
    /// The results of the last call of [`ShardData::measure`].
    disk_bytes: AtomicU64,
    buffered_bytes: AtomicU64,
    is_trimmed: AtomicBool,
}

/// Keeps writes out of a shard's log until it is dropped.
pub(crate) struct ClosedToWrites<'d>(&'d ShardData);

impl Drop for ClosedToWrites<'_> {
    fn drop(&mut self) {
        *self.0.is_sealing.write() = false;
    }
}

impl ShardData {
    pub(super) fn new(id: ShardId, engine: Arc<dyn ShardEngine>, marks: Arc<RowMarks>) -> Self {
        let engine = Arc::new(ArcSwap::from_pointee(engine));
        let data = Self {
            id,
            health: ShardHealth::new(Arc::clone(&engine)),
            marks,
            feeds: FeedProgress::default(),
            waits: Arc::default(),
            locks: Locks::default(),
            engine,
            dropped: ArcSwap::default(),
            commits: ArcSwap::default(),
            level: AtomicU16::new(Level::INITIAL.get()),
            fuel_at_risk: AtomicU64::default(),
            is_sealed: AtomicBool::default(),
            is_sealing: RwLock::default(),
            buffer_bytes_min: AtomicU64::new(u64::MAX),
            disk_bytes: AtomicU64::default(),
            buffered_bytes: AtomicU64::default(),
            is_trimmed: AtomicBool::default(),
        };
        data.measure();
        data
    }

    /// The parts and the open decisions that the replica has applied.
    pub(crate) const fn locks(&self) -> &Locks {
        &self.locks
    }

    /// Whether the shard has ended, so that it must serve no request. A read must check this after
    /// its read barrier: the children accept writes only after a leader has published the seal.
    pub(crate) fn is_sealed(&self) -> bool {
        self.is_sealed.load(Ordering::SeqCst)
    }

    /// Calls `queue`, unless the shard is sealed or about to be. No seal can overtake the call.
    pub(crate) fn unless_sealing<T>(&self, queue: impl FnOnce() -> T) -> Option<T> {
        let is_sealing = self.is_sealing.read();
        (!*is_sealing && !self.is_sealed()).then(queue)
    }

    /// Makes [`ShardData::unless_sealing`] fail for a while. Returns `None` if it does already.
    pub(crate) fn close_to_writes(&self) -> Option<ClosedToWrites<'_>> {
        let was_sealing = std::mem::replace(&mut *self.is_sealing.write(), true);
        (!was_sealing).then(|| ClosedToWrites(self))
    }

    /// Updates [`ShardData::disk_bytes`] and [`ShardData::is_trimmed`]. May block on the disk.
    pub(crate) fn measure(&self) {
        let engine = self.engine();
        // The flag is read first and published last, so that it never vouches for an older size.
        let is_trimmed = engine.is_trimmed();
        let usage = engine.usage();
        let empty = self.buffer_bytes_min.fetch_min(usage.memory_bytes, Ordering::Relaxed);
        self.buffered_bytes.store(usage.memory_bytes.saturating_sub(empty), Ordering::Relaxed);
        self.disk_bytes.store(usage.disk_bytes, Ordering::Relaxed);
        self.is_trimmed.store(is_trimmed, Ordering::Release);
    }

    /// The size of the replica's files a moment ago.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// The size of the rows that were not in the replica's files yet a moment ago.
    pub(crate) fn buffered_bytes(&self) -> u64 {
        self.buffered_bytes.load(Ordering::Relaxed)
    }

    /// Whether the replica's files held no rows of other slots a moment ago.
    pub(crate) fn is_trimmed(&self) -> bool {
        self.is_trimmed.load(Ordering::Acquire)
    }

    /// The current generation of the data.
    pub(crate) fn engine(&self) -> Arc<dyn ShardEngine> {
        Arc::clone(&self.engine.load())
    }

    /// Takes the replica out of service because a read has failed.
    pub(crate) fn quarantine(&self, error: &StoreError) {
        self.health.quarantine(self.id, error.to_string());
        self.engine().note_damage(error);
    }

    /// A feature level that the shard has reached. The current level may be higher.
    pub(crate) fn level(&self) -> Level {
        Level::new(self.level.load(Ordering::Acquire))
    }

    /// Makes the state machine's dropped tables, commit counts, feature level and seal visible to
    /// readers.
    fn publish(&self, machine: &ShardMachine) {
        // A store visits every thread that has ever loaded, and these values rarely change.
        if **self.dropped.load() != *machine.dropped() {
            self.dropped.store(Arc::new(machine.dropped().clone()));
        }
        if **self.commits.load() != *machine.commits() {
            self.commits.store(Arc::new(machine.commits().clone()));
        }
        self.level.store(machine.level().get(), Ordering::Release);
        if machine.is_sealed() {
            self.is_sealed.store(true, Ordering::SeqCst);
        }
    }

    /// The number of commits in each lane of the shard, possibly a moment ago.
    pub(crate) fn commits(&self) -> CommitCounts {
        self.commits.load().as_ref().clone()
    }

    /// The tables that the shard knows to be dropped. Any other table still has its rows in a
    /// snapshot that was taken before this call.
    pub(crate) fn dropped(&self) -> DroppedTables {
        self.dropped.load().as_ref().clone()
    }

    /// Flushes the shard if replaying its function calls after a crash would take too long.
    ///
    /// # Errors
    /// Fails if the flush fails.
    pub(crate) fn keep_results(&self) -> Result<(), StoreError> {
        if self.fuel_at_risk.load(Ordering::Relaxed) < FUEL_AT_RISK_MAX {
            return Ok(());
        }
        // Reset before the flush, so that fuel used during it counts toward the next one.
        self.fuel_at_risk.store(0, Ordering::Relaxed);
        self.engine().flush()
    }

    /// Rejects a read of a dropped table, whose missing rows say nothing about the table that has
    /// its name now. Call this after reading the rows.
    pub(crate) fn check_table(&self, table: TableId) -> Result<(), RequestError> {
        match self.dropped.load().contains(table) {
            true => Err(RequestError::TableDropped { id: table }),
            false => Ok(()),
        }
    }
}

/// Opens the state machines of this node's replicas.
pub(crate) struct LocalMachines {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) services: Services,
    pub(crate) health: Arc<NodeHealth>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) commands_applied: Arc<AtomicU64>,
    pub(crate) shards: RwLock<BTreeMap<ShardId, Arc<ShardData>>>,
    pub(crate) marks: Arc<RowMarks>,
    /// Held while the cluster state is published, so that an older state never replaces a newer
    /// one.
    pub(crate) publishing: Arc<Mutex<()>>,
    /// Signals that a replica has reached a seal.
    pub(crate) sealed: watch::Sender<()>,
}

impl LocalMachines {
    /// Returns a shard's data, and creates it empty if this node has none.
    pub(crate) fn data(&self, shard: ShardId) -> Result<Arc<ShardData>, StoreError> {
        if let Some(data) = self.shards.read().get(&shard) {
            return Ok(Arc::clone(data));
        }
        let data = ShardData::new(shard, self.engine.open_shard(shard)?, Arc::clone(&self.marks));
        Ok(Arc::clone(self.shards.write().entry(shard).or_insert_with(|| Arc::new(data))))
    }
}

impl LocalMachines {
    /// Forgets a shard's data before it is removed.
    pub(crate) fn forget(&self, shard: ShardId) {
        self.shards.write().remove(&shard);
    }

    /// Publishes the cluster state if a read error kept the meta shard's state machine from doing
    /// so.
    pub(crate) fn catch_up_view(&self) {
        let Some(meta) = self.shards.read().get(&ShardId::META).cloned() else { return };
        let _publishing = self.publishing.lock();
        let engine = meta.engine();
        let snapshot = engine.snapshot();
        if let (Some(state), Ok(applied)) = (self.cluster.state(), read_applied(snapshot.as_ref()))
            && state.applied < applied.index
            && meta.health.quarantined().is_none()
        {
            self.cluster.publish_from(snapshot.as_ref());
        }
    }
}

impl MachineSource for LocalMachines {
    fn open(
        &self,
        shard: ShardId,
        _replica: ReplicaId,
    ) -> Result<Box<dyn ReplicaMachine>, ApplyError> {
        let data = self.data(shard).map_err(|error| storage_failed(&error))?;
        let opened = ShardMachine::open(data.engine(), self.services.clone());
        let mut machine = opened.map_err(|error| on_read_error(&data, &error))?;
        machine.share_locks(&data.locks);
        data.publish(&machine);
        data.feeds.reset(machine.applied().stamp);
        let (engine, health) = (Arc::clone(&self.engine), Arc::clone(&self.health));
        let replica = LocalMachine {
            store: Arc::new(LocalStore { data, engine, health }),
            services: self.services.clone(),
            cluster: Arc::clone(&self.cluster),
            publishing: Arc::clone(&self.publishing),
            sealed: self.sealed.clone(),
            commands_applied: Arc::clone(&self.commands_applied),
            machine,
        };
        replica.publish();
        Ok(Box::new(replica))
    }
}

/// A replica's state machine, which applies entries to the data.
struct LocalMachine {
    store: Arc<LocalStore>,
    services: Services,
    cluster: Arc<ClusterView>,
    publishing: Arc<Mutex<()>>,
    sealed: watch::Sender<()>,
    commands_applied: Arc<AtomicU64>,
    machine: ShardMachine,
}

/// A replica's data and the engine that stores it.
struct LocalStore {
    data: Arc<ShardData>,
    engine: Arc<dyn Engine>,
    health: Arc<NodeHealth>,
}

impl LocalMachine {
    /// Tells the node of a seal, or publishes the cluster state if this is the meta shard.
    fn publish(&self) {
        if self.machine.is_sealed() {
            self.sealed.send_replace(());
        }
        let data = &self.store.data;
        if data.id == ShardId::META {
            let _publishing = self.publishing.lock();
            self.cluster.publish_from(data.engine().as_ref());
        }
    }
}

impl LocalStore {
    fn on_write_error(&self, error: &StoreError) -> ApplyError {
        if let Some(reason) = error.transient_reason() {
            self.health.set_read_only(reason.clone());
            return ApplyError::ReadOnly { reason };
        }
        let reason = error.to_string();
        self.health.fail(format!("{reason}; {RESTART}"));
        ApplyError::Storage { reason }
    }
}

impl ReplicaMachine for LocalMachine {
    fn position(&self) -> Result<Option<Bytes>, ApplyError> {
        self.store.position()
    }

    fn apply(
        &mut self,
        entries: Vec<Entry>,
        position: Bytes,
    ) -> Result<Vec<Vec<Outcome>>, ApplyError> {
        let LocalStore { data, engine, .. } = self.store.as_ref();
        if let Some(reason) = data.health.quarantined() {
            return Err(ApplyError::Quarantined { reason });
        }
        let prepared = self.machine.prepare_up_to(&entries, Some(&position));
        let mut prepared = prepared.map_err(|error| on_retryable_read_error(data, &error))?;
        let write = [(data.id, std::mem::take(&mut prepared.batch))];
        // Publish drops before deleting the rows, so that no read mistakes the table for empty.
        if let Some(dropped) = prepared.dropped() {
            data.dropped.store(Arc::new(dropped.clone()));
        }
        let [(_, batch)] = &write;
        let written = data.marks.around_write(batch, || engine.write(&write, Durability::Volatile));
        written.map_err(|error| self.store.on_write_error(&error))?;
        data.fuel_at_risk.fetch_add(prepared.fuel_used(), Ordering::Relaxed);
        let changed = prepared.take_changed();
        let had_locks = !data.locks.is_empty();
        let outcomes = self.machine.commit(prepared);
        data.publish(&self.machine);
        if had_locks || !data.locks.is_empty() {
            data.waits.on_locks_changed();
        }
        match self.machine.is_sealed() {
            // Readers that wait here must move on to the children.
            true => data.feeds.reset(self.machine.applied().stamp),
            false => data.feeds.on_applied(changed, self.machine.applied().stamp),
        }
        let commands: usize = outcomes.iter().map(Vec::len).sum();
        let commands = u64::try_from(commands).unwrap_or(u64::MAX);
        if data.id != ShardId::META {
            self.commands_applied.fetch_add(commands, Ordering::Relaxed);
        }
        self.publish();
        Ok(outcomes)
    }

    /// A step of an index build or a page of a pass names two keys, but writes thousands.
    fn ends_batch(&self, entry: &Entry) -> bool {
        entry
            .commands
            .iter()
            .any(|command| [builds::SERVICE_ID, passes::SERVICE_ID].contains(&command.service))
    }

    fn store(&self) -> Arc<dyn ReplicaStore> {
        Arc::<LocalStore>::clone(&self.store)
    }

    fn install(&mut self, from: &Path, position: &Bytes) -> Result<(), ApplyError> {
        let LocalStore { data, engine, .. } = self.store.as_ref();
        let imported = engine.import_shard(data.id, from);
        let imported = imported.map_err(|error| self.store.on_write_error(&error))?;
        let machine = self.open(&imported, position);
        if let Ok(machine) = &machine {
            data.publish(machine);
        }
        // The import has replaced the data even if it is invalid, and a reopened state machine must
        // use the new generation.
        data.marks.around_replacement(|| data.engine.store(Arc::new(imported)));
        self.machine = machine?;
        self.machine.share_locks(&data.locks);
        data.feeds.reset(self.machine.applied().stamp);
        self.publish();
        Ok(())
    }
}

impl LocalMachine {
    /// Opens a state machine on an imported snapshot, after checking the snapshot's position.
    fn open(
        &self,
        imported: &Arc<dyn ShardEngine>,
        position: &Bytes,
    ) -> Result<ShardMachine, ApplyError> {
        let found = read_position(imported.as_ref());
        let found = found.map_err(|error| on_read_error(&self.store.data, &error))?;
        if found.as_ref() != Some(position) {
            let reason =
                "the position of an installed snapshot differs from the position that its sender \
                 declared"
                    .to_owned();
            return Err(ApplyError::Quarantined { reason });
        }
        let machine = ShardMachine::open(Arc::clone(imported), self.services.clone());
        machine.map_err(|error| on_read_error(&self.store.data, &error))
    }
}

impl LocalStore {
    fn position(&self) -> Result<Option<Bytes>, ApplyError> {
        let found = read_position(self.data.engine().as_ref());
        found.map_err(|error| on_read_error(&self.data, &error))
    }
}

impl ReplicaStore for LocalStore {
    fn durable_position(&self) -> Result<Option<Bytes>, ApplyError> {
        let engine = self.data.engine();
        engine.flush().map_err(|error| self.on_write_error(&error))?;
        let found = read_durable_position(engine.as_ref());
        found.map_err(|error| on_retryable_read_error(&self.data, &error))
    }

    fn next_durable_position(
        &self,
        is_enough: &dyn Fn(Bytes) -> bool,
    ) -> Result<Option<Bytes>, ApplyError> {
        let engine = self.data.engine();
        let read = || {
            let found = read_durable_position(engine.as_ref());
            found.map_err(|error| on_retryable_read_error(&self.data, &error))
        };
        // The engine also flushes on its own, when its write buffers are full.
        if let Some(position) = read()?.filter(|position| is_enough(position.clone())) {
            return Ok(Some(position));
        }
        engine.flush_slowly().map_err(|error| self.on_write_error(&error))?;
        read()
    }

    fn export(&self, into: &Path, on_settled: &mut dyn FnMut(Bytes)) -> Result<(), ApplyError> {
        if let Some(damage) = self.data.health.damage() {
            return Err(ApplyError::Storage {
                reason: format!("the replica is damaged: {damage}"),
            });
        }
        // The store creates the directory itself.
        std::fs::remove_dir(into).map_err(|error| ApplyError::Storage {
            reason: format!("cannot replace {}: {error}", into.display()),
        })?;
        let position = self.position()?;
        let never_filled =
            || ApplyError::Quarantined { reason: "the replica has not been initialized".into() };
        let position = position.ok_or_else(never_filled)?;
        let engine = self.data.engine();
        // Unless it finds damage, a failed export only affects the copy.
        let exported = engine.export(into, &mut || on_settled(position.clone()));
        exported.inspect_err(|it| engine.note_damage(it)).map_err(|it| storage_failed(&it))
    }

    fn check(&self, from: &Path) -> Result<(), ApplyError> {
        let checked = self.engine.check_export(self.data.id, from);
        checked.map_err(|error| storage_failed(&error))
    }
}

/// Converts the error of a read that had no effects. After a transient error the replica keeps
/// running.
fn on_retryable_read_error(data: &ShardData, error: &StoreError) -> ApplyError {
    match error.transient_reason() {
        Some(reason) => ApplyError::ReadOnly { reason },
        None => on_read_error(data, error),
    }
}

fn on_read_error(data: &ShardData, error: &StoreError) -> ApplyError {
    let reason = error.to_string();
    if matches!(error, StoreError::Corrupt { .. } | StoreError::UnknownFormat { .. }) {
        data.quarantine(error);
        return ApplyError::Quarantined { reason };
    }
    ApplyError::Storage { reason }
}

fn storage_failed(error: &StoreError) -> ApplyError {
    ApplyError::Storage { reason: error.to_string() }
}
