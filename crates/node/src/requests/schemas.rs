//! The stored schemas of services, and the progress of their indexes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use breccia_meta::{ClusterState, MetaRefusal, MetaReply, MetaWrite, StoredIndex, StoredSchema};
use breccia_router::ShardRead;
use breccia_shard::commit::indexes::{self, IndexStates, Phase};
use breccia_types::{RequestError, Right, ShardId};
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use crate::base::meta::unexpected;
use crate::handles::ServicesHandle;

/// How far the shards have built an index of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IndexProgress {
    /// The service that declares the index.
    pub service: String,
    /// The name of the index.
    pub index: String,
    /// The name of the table whose rows are indexed.
    pub table: String,
    /// The number of shards.
    pub shards: usize,
    /// The shards in which the index is complete.
    pub shards_ready: usize,
    /// The shards in which a build has started.
    pub shards_building: usize,
    /// The shards in which a build has yet to start.
    pub shards_stale: usize,
    /// The shards that did not respond.
    pub shards_unknown: usize,
    /// The rows and entries that the unfinished builds have checked.
    pub rows_checked: u64,
    /// Whether every shard serves reads of the index.
    pub is_readable: bool,
    /// The reason why a build cannot continue.
    pub problem: Option<String>,
}

impl ServicesHandle {
    /// Returns the stored schema of each service, after catching up with the meta shard.
    ///
    /// # Errors
    /// Any error of reading the meta shard.
    #[doc(hidden)]
    pub fn stored_schemas(
        &self,
    ) -> BoxFuture<'_, Result<BTreeMap<String, Arc<StoredSchema>>, RequestError>> {
        Box::pin(async move {
            self.node.refresh().await?;
            let state = self.node.inner.shared.view.state();
            Ok(state.map(|state| state.schemas.clone()).unwrap_or_default())
        })
    }

    /// Stores the next revision of a service's schema. Returns `false` if another node has stored
    /// that revision first.
    ///
    /// # Errors
    /// Any error of writing to the meta shard.
    #[doc(hidden)]
    pub fn record_schema(&self, schema: StoredSchema) -> BoxFuture<'_, Result<bool, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Admin)?;
            match self.node.access().change_audited(&MetaWrite::RecordSchema { schema }).await? {
                MetaReply::Done => Ok(true),
                MetaReply::Refused { refusal: MetaRefusal::Superseded } => Ok(false),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Returns the progress of each index that the caller may see. A shard that does not respond
    /// `within` the given time counts as unknown.
    pub fn index_progress(&self, within: Duration) -> BoxFuture<'_, Vec<IndexProgress>> {
        Box::pin(async move {
            let Some(state) = self.node.inner.shared.view.state() else { return Vec::new() };
            let mut all = recorded_indexes(&state);
            all.retain(|(_, progress)| self.node.access().sees(&progress.index));
            if all.is_empty() {
                return Vec::new();
            }
            let deadline = Instant::now() + within;
            let shards = self.node.all_shards().into_iter();
            for states in join_all(shards.map(|shard| self.index_states(shard, deadline))).await {
                for (index, progress) in &mut all {
                    progress.add(index, states.as_ref());
                }
            }
            all.into_iter().map(|(_, progress)| progress).collect()
        })
    }

    async fn index_states(&self, shard: ShardId, deadline: Instant) -> Option<IndexStates> {
        let (service, consistency) = (indexes::SERVICE_ID, self.node.consistency);
        let read = ShardRead { service, request: Bytes::new(), consistency };
        let reading = self.node.inner.requests.router.read(shard, read, deadline);
        IndexStates::decode(timeout_at(deadline, reading).await.ok()?.ok()?).ok()
    }
}

/// The indexes whose tables still exist, each with an empty progress.
fn recorded_indexes(state: &ClusterState) -> Vec<(&StoredIndex, IndexProgress)> {
    let name_of = |id| Some(state.tables.values().find(|table| table.id == id)?.name.clone());
    let mut all = Vec::new();
    for schema in state.schemas.values() {
        for stored in &schema.indexes {
            let (Some(index), Some(table)) = (name_of(stored.id), name_of(stored.table)) else {
                continue;
            };
            let (service, is_readable) = (schema.service.clone(), true);
            let empty = IndexProgress::default();
            all.push((stored, IndexProgress { service, index, table, is_readable, ..empty }));
        }
    }
    all
}

impl IndexProgress {
    /// Whether the index is complete in every shard.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        self.shards_ready == self.shards
    }

    /// What an operator can do about an index that is not ready.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self.problem {
            Some(_) => "deploy a release whose index function accepts that row".to_owned(),
            None => format!(
                "wait: each shard builds the index while its leader runs a release that declares \
                 it. If no release declares it any more, run `breccia table drop {} --service {}`",
                self.index, self.service
            ),
        }
    }

    /// Counts one shard, which has no `states` if it did not respond.
    fn add(&mut self, index: &StoredIndex, states: Option<&IndexStates>) {
        self.shards += 1;
        let phase = states.map(|states| states.phase(index.to_ref()));
        self.is_readable &= phase == Some(Some(&Phase::Ready));
        match phase {
            None => self.shards_unknown += 1,
            Some(None | Some(Phase::Stale)) => self.shards_stale += 1,
            Some(Some(Phase::Ready)) => self.shards_ready += 1,
            Some(Some(Phase::Building(build))) => {
                self.shards_building += 1;
                self.rows_checked = self.rows_checked.saturating_add(build.checked);
                self.problem = self.problem.take().or_else(|| build.problem.clone());
            }
        }
    }
}

impl fmt::Display for IndexProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { index, table, shards, shards_ready, rows_checked, .. } = self;
        write!(
            f,
            "the index {index:?} of table {table:?} is ready in {shards_ready} of {shards} shards"
        )?;
        if self.shards_building > 0 {
            write!(f, ", building in {} ({rows_checked} rows checked)", self.shards_building)?;
        }
        if self.shards_stale > 0 {
            write!(f, ", stale in {}", self.shards_stale)?;
        }
        if self.shards_unknown > 0 {
            write!(f, ", unknown in {}", self.shards_unknown)?;
        }
        match &self.problem {
            Some(problem) => write!(f, "; the build cannot continue, because {problem}"),
            None => Ok(()),
        }
    }
}
