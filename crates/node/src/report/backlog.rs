//! The unfinished work of services in the shards that a node leads.

use std::iter::Sum;

use breccia_shard::commit::indexes::{IndexRef, IndexStates, Phase};
use breccia_shard::commit::pending::Counts;
use breccia_shard::commit::{hold, later};
use breccia_store::{Reader, StoreError, Transaction};
use breccia_types::ShardId;
use serde::{Deserialize, Serialize};

use super::methods::MethodHealth;
use super::overdue::{self, OverdueCall};
use crate::handles::ReportsHandle;

/// The stored calls and the incomplete indexes of services, summed over some shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Backlog {
    /// The number of sends that have not ended.
    pub sends: u64,
    /// The number of timers and scheduled calls.
    pub timers: u64,
    /// The number of effects that have not ended.
    pub effects: u64,
    /// The number of sends, timers and effects that have failed and will be retried.
    pub failing: u64,
    /// The number of sends, timers and effects that are parked.
    pub parked: u64,
    /// The number of dead letters.
    pub dead: u64,
    /// The number of shards that hold their effects because they were restored from a backup.
    pub held_shards: u64,
    /// The number of effects in those shards.
    pub held_effects: u64,
    /// The number of indexes that are not complete. An index counts once for each shard.
    pub incomplete_indexes: u64,
}

/// What the leader of a shard reports to `doctor`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardBacklog {
    pub(crate) shard: ShardId,
    pub(crate) backlog: Backlog,
    pub(crate) overdue: Option<OverdueCall>,
}

impl ReportsHandle {
    /// Returns the backlog of the shards that this node leads. May block on the disk.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        let indexes = self.service_indexes();
        self.read_led(|_, shard| Backlog::read(shard, &indexes)).into_iter().sum()
    }

    /// Serves another node's request for the backlog of each shard that this node leads, and for
    /// its stuck and crashed methods.
    pub(crate) async fn serve_backlog(
        &self,
    ) -> Result<(Vec<ShardBacklog>, Vec<MethodHealth>), String> {
        let methods = self.method_health();
        let node = self.node.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let indexes = node.reports().service_indexes();
            let now = node.clock().now();
            node.reports().read_led(|id, shard| {
                let overdue = overdue::find(&Transaction::new(shard), now)?;
                Ok(ShardBacklog { shard: id, backlog: Backlog::read(shard, &indexes)?, overdue })
            })
        });
        Ok((reading.await.map_err(|error| error.to_string())?, methods))
    }

    /// Reads a snapshot of each data shard that this node leads. A shard that cannot be read is
    /// omitted, because its status reports that.
    fn read_led<T>(&self, read: impl Fn(ShardId, &dyn Reader) -> Result<T, StoreError>) -> Vec<T> {
        let led = self.node.shards().into_iter().filter(|shard| shard.led_in().is_some());
        led.filter_map(|shard| {
            let engine = shard.data.engine();
            let snapshot = engine.snapshot();
            read(shard.id(), snapshot.as_ref()).ok()
        })
        .collect()
    }

    /// The indexes of services whose tables still exist.
    fn service_indexes(&self) -> Vec<IndexRef> {
        let Some(state) = self.node.inner.shared.view.state() else { return Vec::new() };
        let exists = |id| state.tables.values().any(|table| table.id == id);
        let indexes = state.schemas.values().flat_map(|schema| &schema.indexes);
        indexes.filter(|it| exists(it.id) && exists(it.table)).map(|it| it.to_ref()).collect()
    }
}

impl Backlog {
    fn read(shard: &dyn Reader, indexes: &[IndexRef]) -> Result<Self, StoreError> {
        let records = Transaction::new(shard);
        let (counts, is_held) = (Counts::read(&records)?, hold::is_held(&records)?);
        let states = IndexStates::read(shard)?;
        let is_incomplete = |index: &IndexRef| !matches!(states.phase(*index), Some(Phase::Ready));
        Ok(Self {
            sends: counts.sends,
            timers: counts.timers.saturating_add(later::count(&records)?),
            effects: counts.effects,
            failing: counts.failing,
            parked: counts.parked,
            dead: counts.dead,
            held_shards: u64::from(is_held),
            held_effects: if is_held { counts.effects } else { 0 },
            incomplete_indexes: indexes.iter().map(is_incomplete).map(u64::from).sum(),
        })
    }
}

impl Sum for Backlog {
    fn sum<I: Iterator<Item = Self>>(shards: I) -> Self {
        shards.fold(Self::default(), |sum, shard| Self {
            sends: sum.sends + shard.sends,
            timers: sum.timers + shard.timers,
            effects: sum.effects + shard.effects,
            failing: sum.failing + shard.failing,
            parked: sum.parked + shard.parked,
            dead: sum.dead + shard.dead,
            held_shards: sum.held_shards + shard.held_shards,
            held_effects: sum.held_effects + shard.held_effects,
            incomplete_indexes: sum.incomplete_indexes + shard.incomplete_indexes,
        })
    }
}
