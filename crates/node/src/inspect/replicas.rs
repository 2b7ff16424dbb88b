//! Counts and compacts the tables in this node's replicas.

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::ClusterState;
use breccia_shard::applied::read_applied;
use breccia_shard::builds::BuildState;
use breccia_shard::changes;
use breccia_shard::entries::bounds_of_index;
use breccia_store::{Bounds, RangeStats, ShardEngine, StatsQuery, StoreError, Transaction, key};
use breccia_types::redis::Database;
use breccia_types::table::{MEMBERS_TABLE_ID, RowKind};
use breccia_types::{IndexId, NodeClock, ShardId, Table, TableId, Timestamp};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::protocol::{InspectResponse, ReplicaIndex, TableSkew};
use super::skew;
use crate::base::view::ClusterView;
use crate::storage::local::LocalShard;
use crate::storage::maintenance::reclaim;
use crate::storage::replicas::ShardMap;

/// How long a compaction waits for the shard's log to reach the present, and how often it checks.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(2);
const CAUGHT_UP_POLL: Duration = Duration::from_millis(20);

/// Limits each kind of work to one thread of the node at a time.
#[derive(Clone, Default)]
pub(crate) struct Turns {
    estimating: Arc<Mutex<()>>,
    counting: Arc<Mutex<()>>,
    compacting: Arc<Mutex<()>>,
}

/// Inspects this node's replicas.
pub(crate) struct Inspector {
    pub(crate) shards: ShardMap,
    pub(crate) view: Arc<ClusterView>,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) turns: Turns,
}

impl Inspector {
    /// Returns the figures of tables in a replica. Dropping the future stops the reads.
    pub(crate) async fn count_replica(
        &self,
        shard: ShardId,
        tables: &[TableId],
        is_exact: bool,
    ) -> Result<Vec<RangeStats>, String> {
        let Turns { estimating, counting, .. } = &self.turns;
        let turn = Arc::clone(if is_exact { counting } else { estimating }).lock_owned().await;
        let (engine, now) = (self.replica(shard)?.data.engine(), self.clock.now());
        let tables: Vec<_> = tables.iter().map(|id| self.table_with(*id)).collect();
        let state = self.view.state();
        let stop = CancellationToken::new();
        let _stop_on_drop = stop.clone().drop_guard();
        let count = move || {
            let _turn = turn;
            let may_continue = &|| !stop.is_cancelled();
            let query =
                |bounds, retention| StatsQuery { bounds, retention, now, is_exact, may_continue };
            let count = |table: &Option<Arc<Table>>| {
                // The table has just been dropped or created.
                let Some(table) = table else { return Ok(RangeStats::default()) };
                let is_versioned = table.view().kind == RowKind::Versioned;
                let retention = is_versioned.then_some(table.options.retention);
                let mut stats = engine.stats(&query(rows_of(table, &[]), retention))?;
                if let Some(members) = members_of(table) {
                    let members = engine.stats(&query(members, None))?;
                    stats.add(RangeStats { rows: 0, largest: Vec::new(), ..members });
                }
                stats.disk_bytes += engine.disk_bytes(&changes::record::bounds(table.id))?;
                let entries = entries_of(state.as_deref(), table.id);
                stats.disk_bytes += disk_bytes(engine.as_ref(), &entries)?;
                Ok(stats)
            };
            tables.iter().map(count).collect()
        };
        on_disk(count).await
    }

    /// Returns the progress and the size of those of these indexes that a replica has installed.
    pub(crate) async fn measure_indexes(
        &self,
        shard: ShardId,
        indexes: Vec<IndexId>,
    ) -> Result<Vec<ReplicaIndex>, String> {
        let engine = self.replica(shard)?.data.engine();
        on_disk(move || {
            let records = Transaction::new(engine.as_ref());
            let mut found = Vec::new();
            for id in indexes {
                let Some(state) = BuildState::read(&records, id)? else { continue };
                let is_built = state.is_built();
                let bytes = engine.disk_bytes(&bounds_of_index(id))?;
                found.push(ReplicaIndex { id, is_built, rows: state.rows, bytes });
            }
            Ok(found)
        })
        .await
    }

    /// Returns the sizes of tables and of their largest slots in a replica.
    pub(crate) async fn measure_skew(
        &self,
        shard: ShardId,
        tables: &[(TableId, u64)],
    ) -> Result<Vec<(TableId, TableSkew)>, String> {
        let engine = self.replica(shard)?.data.engine();
        let known = tables.iter().filter_map(|(id, limit)| Some((self.table_with(*id)?, *limit)));
        let known: Vec<_> = known.collect();
        on_disk(move || {
            let mut parts = Vec::new();
            for (table, limit) in known {
                parts.push((table.id, skew::measure(engine.as_ref(), &table, limit)?));
            }
            Ok(parts)
        })
        .await
    }

    /// Compacts the keys with a prefix in a replica. Once begun, the compaction runs to its end.
    pub(crate) async fn compact_replica(
        &self,
        shard: ShardId,
        table: TableId,
        prefix: &[u8],
        after_micros: i64,
    ) -> Result<InspectResponse, String> {
        let turn = Arc::clone(&self.turns.compacting).lock_owned().await;
        let table = self.table_with(table).ok_or("this node does not know the table")?;
        let replica = self.replica(shard)?;
        if replica.data.health.damage().is_some() {
            return Err("the replica is damaged; see `breccia doctor`".to_owned());
        }
        let catching_up = catch_up(&replica, Timestamp::from_micros(after_micros));
        // After a timeout, the compaction merely keeps the rows that expired most recently.
        let _ = tokio::time::timeout(CAUGHT_UP_WITHIN, catching_up).await;
        let mut ranges = vec![rows_of(&table, prefix)];
        ranges.extend(members_of(&table).filter(|_| prefix.is_empty()));
        ranges.extend(prefix.is_empty().then(|| changes::record::bounds(table.id)));
        if prefix.is_empty() {
            ranges.extend(entries_of(self.view.state().as_deref(), table.id));
        }
        on_disk(move || {
            let (_turn, engine) = (turn, replica.data.engine());
            engine.flush()?;
            let before_bytes = disk_bytes(engine.as_ref(), &ranges)?;
            reclaim(engine.as_ref(), &ranges)?;
            if let Some(detail) = engine.damage() {
                return Err(StoreError::Corrupt { shard, detail });
            }
            replica.data.measure();
            let after_bytes = disk_bytes(engine.as_ref(), &ranges)?;
            Ok(InspectResponse::Compacted { before_bytes, after_bytes })
        })
        .await
    }

    fn replica(&self, shard: ShardId) -> Result<LocalShard, String> {
        let found = self.shards.load().get(&shard).cloned();
        let found = found.filter(|it| it.data.health.quarantined().is_none());
        let found =
            found.filter(|it| !it.data.is_sealed() && it.group.group_status().applied.get() > 0);
        found.ok_or_else(|| format!("the node has no working replica of {shard}"))
    }

    fn table_with(&self, id: TableId) -> Option<Arc<Table>> {
        let state = self.view.state()?;
        state.kept_tables().find(|table| table.id == id).cloned().map(Arc::new)
    }
}

/// Waits until a replica has applied a timestamp. Only rows that expired before it can be dropped,
/// and the log of an idle shard has no newer entries unless its leader adds one.
async fn catch_up(replica: &LocalShard, time: Timestamp) {
    use breccia_replication::ShardConsensus;
    if replica.group.propose(Vec::new()).await.is_ok() {
        return;
    }
    loop {
        let engine = replica.data.engine();
        if on_disk(move || read_applied(engine.as_ref())).await.is_ok_and(|it| it.timestamp >= time)
        {
            return;
        }
        tokio::time::sleep(CAUGHT_UP_POLL).await;
    }
}

fn rows_of(table: &Table, prefix: &[u8]) -> Bounds {
    key::bounds_of_prefix(table.id, table.view().kind, prefix)
}

/// The rows that hold the members of the large collections in a Redis database.
fn members_of(table: &Table) -> Option<Bounds> {
    let database = Database::of_table(table.id)?;
    Some(key::bounds_of_prefix(MEMBERS_TABLE_ID, RowKind::Plain, &[database.get()]))
}

/// The entries of each index of a table.
fn entries_of(state: Option<&ClusterState>, table: TableId) -> Vec<Bounds> {
    let indexes = state.into_iter().flat_map(|state| state.rules.indexes(table));
    indexes.map(|index| bounds_of_index(index.id)).collect()
}

fn disk_bytes(engine: &dyn ShardEngine, ranges: &[Bounds]) -> Result<u64, StoreError> {
    ranges.iter().map(|range| engine.disk_bytes(range)).sum()
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, String> {
    let result = tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?;
    result.map_err(|error| error.to_string())
}
