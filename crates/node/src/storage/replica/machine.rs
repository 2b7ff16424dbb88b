//! The state machines that apply the logs of this node's replicas to their data.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use breccia_replication::ApplyError;
use breccia_replication::raft::{MachineSource, ReplicaMachine, ReplicaStore};
use breccia_shard::applied::{read_durable_position, read_position};
use breccia_shard::machine::read_applied;
use breccia_shard::transactions::is_drain;
use breccia_shard::{Services, ShardMachine, builds, passes};
use breccia_store::{Durability, Engine, RowMarks, ShardEngine, StoreError};
use breccia_types::{Entry, Level, NodeClock, Outcome, ReplicaId, ShardId};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::ShardData;
use crate::base::view::ClusterView;
use crate::storage::health::{NodeHealth, RESTART};

/// Opens the state machines of this node's replicas.
pub(crate) struct LocalMachines {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) services: Services,
    pub(crate) health: Arc<NodeHealth>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) clock: Arc<NodeClock>,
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
        data.history.interrupt();
        machine.share_locks(&data.locks);
        data.publish(&machine);
        data.feeds.reset(machine.applied().timestamp);
        let (engine, health) = (Arc::clone(&self.engine), Arc::clone(&self.health));
        let replica = LocalMachine {
            store: Arc::new(LocalStore { data, engine, health }),
            services: self.services.clone(),
            cluster: Arc::clone(&self.cluster),
            clock: Arc::clone(&self.clock),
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
    clock: Arc<NodeClock>,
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
            if self.machine.level() >= Level::SMALL_STATEMENTS {
                self.clock.begin_sharing();
            }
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
        data.announce(prepared.applied().timestamp);
        let [(_, batch)] = &write;
        let written = data.marks.around_write(batch, || engine.write(&write, Durability::Volatile));
        written.map_err(|error| self.store.on_write_error(&error))?;
        data.fuel_at_risk.fetch_add(prepared.fuel_used(), Ordering::Relaxed);
        data.tails.record(entries);
        data.history.record(batch);
        let changed = prepared.take_changed();
        let had_locks = !data.locks.is_empty();
        let outcomes = self.machine.commit(prepared);
        data.publish(&self.machine);
        if had_locks || !data.locks.is_empty() {
            data.waits.on_locks_changed();
            data.tails.locks_changed.notify_waiters();
        }
        match self.machine.is_sealed() {
            // Readers that wait here must move on to the children.
            true => data.feeds.reset(self.machine.applied().timestamp),
            false => data.feeds.on_applied(changed, self.machine.applied().timestamp),
        }
        let commands: usize = outcomes.iter().map(Vec::len).sum();
        let commands = u64::try_from(commands).unwrap_or(u64::MAX);
        if data.id != ShardId::META {
            self.commands_applied.fetch_add(commands, Ordering::Relaxed);
        }
        self.publish();
        Ok(outcomes)
    }

    /// A step of an index build, a page of a pass and a drain are short, but write thousands of rows.
    fn ends_batch(&self, entry: &Entry) -> bool {
        entry.commands.iter().any(|command| {
            [builds::SERVICE_ID, passes::SERVICE_ID].contains(&command.service) || is_drain(command)
        })
    }

    fn store(&self) -> Arc<dyn ReplicaStore> {
        Arc::<LocalStore>::clone(&self.store)
    }

    fn install(&mut self, from: &Path, position: &Bytes) -> Result<(), ApplyError> {
        let LocalStore { data, engine, .. } = self.store.as_ref();
        data.history.interrupt();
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
        data.feeds.reset(self.machine.applied().timestamp);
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
