//! Collects the progress and the size of indexes from the shards.

use std::sync::Arc;
use std::time::Duration;

use breccia_types::table::live_name;
use breccia_types::{Index, IndexId, RequestError, ShardId, Table};
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};

use super::TableIndexes;
use crate::base::context;
use crate::inspect::protocol::{InspectRequest, InspectResponse, ReplicaIndexes};

/// The number of shards that are asked at a time.
const SHARDS_AT_ONCE: usize = 32;
/// How long a replica may take to respond before the next one is asked.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// An index, with the progress of its build and its size. `rows` and `bytes` are 0 for a caller
/// who may neither read the whole table nor observe the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexStatus {
    /// The name of the table.
    pub table: String,
    /// The definition of the index.
    pub index: Index,
    /// Whether queries can use the index.
    pub state: IndexState,
    /// The number of shards in the cluster.
    pub shards: u32,
    /// The number of shards that are known to have built the index.
    pub shards_ready: u32,
    /// The number of rows that the build has indexed. Later writes do not change this number.
    pub rows: u64,
    /// The approximate size of the entries in the files of one replica of each shard, in bytes.
    pub bytes: u64,
    /// Why the index is disabled, why its build is paused, or which shard did not respond.
    pub problem: Option<String>,
    /// Whether a shard's leader has reported that it cannot continue the build.
    pub(crate) is_stalled: bool,
}

/// Whether queries can use an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IndexState {
    /// Some shards have not built the index yet, and scan instead.
    Building,
    /// All shards have built the index.
    Ready,
    /// A column is no longer declared, or has the type `json`.
    Disabled,
}

impl IndexState {
    /// Returns `building`, `ready` or `disabled`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Building => "building",
            Self::Ready => "ready",
            Self::Disabled => "disabled",
        }
    }
}

impl TableIndexes {
    /// Returns the status of each index that this node knows for these tables.
    pub(crate) async fn statuses(
        &self,
        tables: &[Arc<Table>],
    ) -> Result<Vec<IndexStatus>, RequestError> {
        let state = self.collector.view.known_state()?;
        let mut statuses = Vec::new();
        for table in tables {
            let indexes = state.rules.indexes(table.id);
            statuses.extend(indexes.iter().map(|index| IndexStatus::new(table, index)));
        }
        if statuses.is_empty() {
            return Ok(statuses);
        }
        let ids: Vec<_> = statuses.iter().map(|status| status.index.id).collect();
        let asking: Vec<_> = state
            .placement
            .shards()
            .map(|(shard, _)| self.ask_shard(shard, &ids).boxed())
            .collect();
        let mut reports: Vec<_> = stream::iter(asking).buffered(SHARDS_AT_ONCE).collect().await;
        let reasons = self.catalog.reasons();
        for report in &mut reports {
            if let Ok(ReplicaIndexes { obstacle: Some(reason), .. }) | Err(reason) = report {
                reasons.filter(reason);
            }
            statuses.iter_mut().for_each(|status| status.add(report));
        }
        // A restore and a publish wait for the indexes, and so for the unique constraints too.
        for table in tables.iter().filter(|table| state.rules.typed.lacks_entries(table.id)) {
            let is_waiting =
                |it: &IndexStatus| it.table == table.name && live_name(&it.table).is_some();
            for status in statuses.iter_mut().filter(|it| is_waiting(it)) {
                status.state = IndexState::Building;
                if let Some(pass) = state.rules.failed_claim(table.id) {
                    let id = pass.origin.id;
                    status.problem =
                        Some(format!("pass {id} could not verify a unique constraint"));
                }
            }
        }
        for table in tables.iter().filter(|table| !self.catalog.sees_size(&table.name)) {
            for status in statuses.iter_mut().filter(|status| status.table == table.name) {
                status.rows = 0;
                status.bytes = 0;
            }
        }
        Ok(statuses)
    }

    /// Asks one replica after another, starting with the leader, until one responds.
    async fn ask_shard(&self, shard: ShardId, ids: &[IndexId]) -> Result<ReplicaIndexes, String> {
        let mut failure = "it has no replicas".to_owned();
        for node in self.collector.holders(shard) {
            let request = InspectRequest::Indexes { shard, indexes: ids.to_vec() };
            let within = RESPONSE_TIMEOUT.min(context::time_left() / 2);
            match self.collector.inspect(node, request, within).await {
                Ok(InspectResponse::Indexes(report)) => return Ok(report),
                Ok(_) => {}
                Err(reason) => failure = reason,
            }
        }
        Err(format!("shard {shard} did not respond: {failure}"))
    }
}

impl IndexStatus {
    fn new(table: &Table, index: &Index) -> Self {
        Self {
            table: table.name.clone(),
            index: index.clone(),
            state: if index.is_enabled() { IndexState::Ready } else { IndexState::Disabled },
            shards: 0,
            shards_ready: 0,
            rows: 0,
            bytes: 0,
            problem: index.problem(&table.options.columns).or_else(|| {
                (!index.is_enabled())
                    .then(|| "it is rebuilt when the schema change ends".to_owned())
            }),
            is_stalled: false,
        }
    }

    fn add(&mut self, report: &Result<ReplicaIndexes, String>) {
        self.shards += 1;
        if self.state == IndexState::Disabled {
            return;
        }
        let mut indexes = report.iter().flat_map(|report| &report.indexes);
        if let Some(found) = indexes.find(|it| it.id == self.index.id) {
            self.rows += found.rows;
            self.bytes += found.bytes;
            if found.is_built {
                self.shards_ready += 1;
                return;
            }
        }
        self.state = IndexState::Building;
        match report {
            Ok(ReplicaIndexes { obstacle: Some(obstacle), .. }) if !self.is_stalled => {
                self.problem = Some(obstacle.clone());
                self.is_stalled = true;
            }
            Err(reason) if self.problem.is_none() => self.problem = Some(reason.clone()),
            _ => {}
        }
    }
}
