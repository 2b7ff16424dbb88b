//! Decides the prepared migrations, and ends the drafts that their transactions have abandoned.
//!
//! One row has the number of the last migration that was decided, and its *verdict*. The migration's
//! transaction sets it in the same commit as its rows, and a resolver sets it by itself. Both guard
//! the old value, and no value recurs, so only one of them succeeds.
//!
//! ```text
//! value   version u8 = 1 | number, u64 BE | 1 if the rows have committed, and otherwise 0
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use breccia_meta::rules::typed::migrations::{MigrationStep, Migrator};
use breccia_ring::slot_of;
use breccia_shard::transactions::PlacedStep;
use breccia_shard::unique::Location;
use breccia_types::edit::{Action, Edit, Guard, IfAbsent, IfPresent};
use breccia_types::table::VERDICTS_TABLE_ID;
use breccia_types::transaction::Step;
use breccia_types::{RequestError, ShardId, Table, TableOptions, Timestamp};
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::sleep;

use super::cluster::is_led;
use super::locks::{INTERVAL, Locks};
use super::unique::{Reads, commit_steps};
use super::{NodeCluster, TableStep, Transactions};
use crate::base::context;
use crate::base::meta::MetaLog;
use crate::base::names::write_of_step;

const VERSION: u8 = 1;
const KEY: Bytes = Bytes::from_static(b"migration");

static TABLE: LazyLock<Arc<Table>> = LazyLock::new(|| {
    let name = "(migrations)".to_owned();
    Arc::new(Table::new(VERDICTS_TABLE_ID, name, TableOptions::default()))
});

/// The step that decides a prepared migration, unless another one has done so first.
pub struct Verdict(Edit);

#[doc(hidden)]
impl<'a> Transactions<'a> {
    /// Returns the step with which the migration with this number commits, or `None` if it has been
    /// decided already.
    ///
    /// # Errors
    /// Any error of a read.
    pub fn verdict(self, number: u64) -> BoxFuture<'a, Result<Option<Verdict>, RequestError>> {
        Box::pin(async move {
            let stored = read(&self.handle.cluster).await?;
            Ok(outcome(stored.as_deref(), number)?
                .is_none()
                .then(|| Verdict::new(stored, number, true)))
        })
    }

    /// Makes edits commit together with a verdict.
    #[must_use]
    pub const fn deciding(self, verdict: Option<&'a Verdict>) -> Self {
        Self { verdict, ..self }
    }

    /// Returns about when the rows of a migration have committed, if they have. They cannot do so
    /// afterward.
    ///
    /// # Errors
    /// Any error of a read or a write.
    pub fn resolve_migration(
        self,
        number: u64,
    ) -> BoxFuture<'a, Result<Option<Timestamp>, RequestError>> {
        Box::pin(async move {
            Ok(resolve(&self.handle.cluster, number).await?.then(|| time_of(number)))
        })
    }
}

impl Verdict {
    fn new(stored: Option<Bytes>, number: u64, has_committed: bool) -> Self {
        let action = Action {
            if_absent: IfAbsent::Insert,
            if_present: IfPresent::Replace,
            ..Action::default()
        };
        let row = [&[VERSION][..], &number.to_be_bytes(), &[has_committed.into()]].concat().into();
        let edit = Edit::new(TABLE.to_ref(), KEY, Arc::new(action));
        Self(Edit { row, guard: Guard::Value(stored), ..edit })
    }

    pub(super) fn step(&self) -> TableStep {
        TableStep { table: Arc::clone(&TABLE), step: Step::Edit(self.0.clone()) }
    }
}

/// The rows commit right after the prepare, whose time is the migration's number.
const fn time_of(number: u64) -> Timestamp {
    Timestamp::from_micros(number.cast_signed())
}

async fn resolve(cluster: &NodeCluster, number: u64) -> Result<bool, RequestError> {
    loop {
        let stored = read(cluster).await?;
        if let Some(has_committed) = outcome(stored.as_deref(), number)? {
            return Ok(has_committed);
        }
        let step = Step::Edit(Verdict::new(stored, number, false).0);
        let slot = slot_of(TABLE.options.partition, &KEY);
        match commit_steps(cluster, vec![PlacedStep { index: 0, slot, step }]).await {
            Err(RequestError::GuardFailed { .. }) => {}
            result => return result.map(|()| false),
        }
    }
}

async fn read(cluster: &NodeCluster) -> Result<Option<Bytes>, RequestError> {
    let location = Location { table: TABLE.to_ref(), partition: TABLE.options.partition };
    let reads = Reads { cluster, deadline: context::deadline(), memory: None, spills: &[] };
    Ok(reads.values(location, &[KEY]).await?.pop().flatten())
}

/// Returns `None` if the migration is undecided.
fn outcome(stored: Option<&[u8]>, number: u64) -> Result<Option<bool>, RequestError> {
    let Some(stored) = stored else { return Ok(None) };
    let parsed = stored.strip_prefix(&[VERSION]).and_then(<[u8]>::split_first_chunk);
    let (last, verdict) = parsed.ok_or_else(|| RequestError::internal("a verdict is damaged"))?;
    match u64::from_be_bytes(*last).cmp(&number) {
        std::cmp::Ordering::Less => Ok(None),
        std::cmp::Ordering::Equal => Ok(Some(verdict == [1])),
        // The migration is finished, but a later one has replaced its verdict.
        std::cmp::Ordering::Greater => Err(RequestError::OutcomeUnknown { shard: ShardId::META }),
    }
}

impl Locks {
    /// While this node leads the meta shard, ends what the migrations of failed nodes have left.
    pub(super) async fn watch_migrations(&self) {
        let cluster = &*self.cluster;
        let meta = MetaLog::new(cluster.router.clone(), Arc::clone(&cluster.view));
        let mut silences = BTreeMap::new();
        loop {
            sleep(INTERVAL).await;
            let is_leader = cluster.shards.load().get(&ShardId::META).is_some_and(is_led);
            let state =
                cluster.view.state().filter(|it| is_leader && it.pending_restore().is_none());
            let migrations = state.map(|it| it.rules.migrations.clone()).unwrap_or_default();
            let drafting = migrations.drafts.values().map(|(owner, _)| *owner);
            let owners =
                BTreeSet::from_iter(drafting.chain(migrations.prepared.iter().map(|it| it.owner)));
            silences.retain(|node, _| owners.iter().any(|owner| owner.node == *node));
            for owner in owners {
                let open = self.open_transactions(owner.node, &mut silences).await;
                if open.is_none_or(|open| open.contains(&owner.id)) {
                    continue;
                }
                if let Err(error) = end_migration(cluster, &meta, owner).await {
                    tracing::warn!(%error, "cannot end an abandoned migration; will retry");
                }
            }
        }
    }
}

async fn end_migration(
    cluster: &NodeCluster,
    meta: &MetaLog,
    owner: Migrator,
) -> Result<(), RequestError> {
    let migrations = cluster.view.known_state()?.rules.migrations.clone();
    if let Some(number) = migrations.prepared.filter(|it| it.owner == owner).map(|it| it.number) {
        let has_committed = match resolve(cluster, number).await {
            // A recovery has lost the end of the migration. Its drafts can read either kind of row.
            Err(RequestError::OutcomeUnknown { shard: ShardId::META }) => true,
            result => result?,
        };
        let committed_at = has_committed.then(|| time_of(number));
        tracing::info!(has_committed, node = %owner.node, "finishing an abandoned migration");
        meta.change(&write_of_step(MigrationStep::Finish { number, committed_at })).await?;
    }
    for (_, lease) in migrations.drafts.into_values().filter(|(other, _)| *other == owner) {
        meta.change(&write_of_step(MigrationStep::EndDraft(lease))).await?;
    }
    Ok(())
}
