//! Builds and repairs the indexes of a shard for as long as this node leads the shard.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::{Lead, LeadError};
use breccia_shard::commit::indexes::{Phase, Repair};
use breccia_types::RequestError;
use tokio::time::sleep;

use crate::registry::Registry;
use crate::table::{Catalog, Declared};

/// The interval between checks of whether the node's services are open.
const OPEN_CHECKED_EVERY: Duration = Duration::from_millis(20);
/// The interval between checks of the indexes. An index can become stale after the first check,
/// because a new leader may not yet have applied the last commits of its predecessor.
const CHECKED_EVERY: Duration = Duration::from_millis(500);
/// The delay before a build that cannot get past a row is tried again.
const PROBLEM_RETRIED_AFTER: Duration = Duration::from_secs(10);

/// The outcome of an attempt to advance a build.
enum Progress {
    /// The build cannot get past a row.
    Stalled,
    /// There is nothing to do at present.
    Idle,
    /// The next step can follow at once.
    Advanced,
}

/// Keeps a shard's indexes complete until the node loses leadership.
pub(super) async fn run(lead: Lead, registry: Arc<Registry>) {
    tokio::select! {
        () = lead.ended() => {}
        () = maintain(&lead, &registry) => {}
    }
}

async fn maintain(lead: &Lead, registry: &Registry) {
    let catalog = loop {
        match registry.catalog.get() {
            Some(catalog) => break catalog,
            None => sleep(OPEN_CHECKED_EVERY).await,
        }
    };
    let builds = catalog.indexes().map(|index| build(lead, registry, catalog, index));
    futures::future::join_all(builds).await;
}

async fn build(lead: &Lead, registry: &Registry, catalog: &Catalog, index: &Arc<Declared>) {
    loop {
        match step(lead, registry, catalog, index).await {
            Ok(Progress::Advanced) => {}
            Ok(Progress::Idle) => sleep(CHECKED_EVERY).await,
            Ok(Progress::Stalled) => sleep(PROBLEM_RETRIED_AFTER).await,
            Err(error) => {
                tracing::debug!(%error, index = index.name, "the build of an index is delayed");
                sleep(CHECKED_EVERY).await;
            }
        }
    }
}

/// Decides and applies the next step of a build.
async fn step(
    lead: &Lead,
    registry: &Registry,
    catalog: &Catalog,
    index: &Arc<Declared>,
) -> Result<Progress, LeadError> {
    // The permit also covers the log, so that few steps are queued ahead of clients' writes.
    let _permit = catalog.repairs.acquire().await.map_err(RequestError::internal)?;
    let (rows, now, declared) = (lead.rows()?, lead.node()?.clock().now(), Arc::clone(index));
    let deciding = registry
        .isolation
        .run_index(index, move || declared.next_repair(rows.snapshot().as_ref(), now));
    let decided = deciding.await.map_err(RequestError::internal)?;
    let Some(repair) = decided.map_err(|error| lead.on_read_error(&error))? else {
        return Ok(Progress::Idle);
    };
    let dropped = lead.dropped()?;
    if dropped.contains(repair.index.of.table) || dropped.contains(repair.index.of.index) {
        return Ok(Progress::Idle);
    }
    let reply = lead.propose(repair.command()).await?;
    if !reply.is_ok_and(|reply| Repair::was_applied(&reply)) {
        return Ok(Progress::Idle);
    }
    let (shard, index) = (lead.shard(), &index.name);
    match &repair.next {
        Phase::Ready => tracing::debug!(%shard, index, "an index is ready"),
        Phase::Building(build) => {
            if let Some(problem) = &build.problem {
                tracing::error!(%shard, index, problem, "cannot build an index");
                return Ok(Progress::Stalled);
            }
        }
        Phase::Stale => {}
    }
    Ok(Progress::Advanced)
}
