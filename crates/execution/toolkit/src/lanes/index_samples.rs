//! Detects a changed index function by sampling, and has the shard rebuild the index.
//!
//! The function cannot change while one node leads the shard, so one pass per term is enough.

use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use breccia_node::{Lead, LeadError};
use breccia_shard::commit::indexes::Repair;
use breccia_types::RequestError;
use tokio::time::sleep;

use crate::registry::Registry;
use crate::table::{Catalog, Declared, Mismatch, Sample, SampleCursors};

/// The intervals between samples.
const INTERVALS: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(100))
    .with_max_delay(Duration::from_secs(60))
    .without_max_times();

/// Samples an index until all of it has been checked. The caller ends this with the leadership.
pub(super) async fn run(lead: &Lead, registry: &Registry, index: &Arc<Declared>) {
    let Some(catalog) = registry.catalog.get() else { return };
    let report = |mismatch| catalog.mismatches.record(&index.name, lead.shard(), mismatch);
    let mut cursors = SampleCursors::default();
    let mut intervals = INTERVALS.build();
    let mut has_rebuilt = false;
    loop {
        match sample(lead, registry, catalog, index, cursors.clone()).await {
            Ok(Sample::Incomplete) => {}
            Ok(Sample::Matches(next)) => cursors = next,
            Ok(Sample::Finished) => return,
            // A rebuild would not help in these cases, and would keep the index from being read.
            Ok(Sample::Problem(problem)) => return report(Mismatch::Failed(problem)),
            Ok(Sample::Differs(_)) if has_rebuilt => return report(Mismatch::Unstable),
            Ok(Sample::Differs(stale)) => {
                let reply = lead.propose(stale.command()).await;
                if matches!(reply, Ok(Ok(reply)) if Repair::was_applied(&reply)) {
                    report(Mismatch::Changed);
                    has_rebuilt = true;
                    intervals = INTERVALS.build();
                }
            }
            Err(error) => tracing::debug!(%error, index = index.name, "a sample is delayed"),
        }
        let Some(interval) = intervals.next() else { return };
        sleep(interval).await;
    }
}

async fn sample(
    lead: &Lead,
    registry: &Registry,
    catalog: &Catalog,
    index: &Arc<Declared>,
    cursors: SampleCursors,
) -> Result<Sample, LeadError> {
    // The snapshot must have all commits of earlier leaders, and none of later ones.
    lead.confirm().await?;
    let _permit = catalog.repairs.acquire().await.map_err(RequestError::internal)?;
    let (rows, now, declared) = (lead.rows()?, lead.node()?.clock().now(), Arc::clone(index));
    let sampling = move || declared.sample(rows.snapshot().as_ref(), now, cursors);
    let sample = registry.isolation.run_index(index, sampling).await;
    let sample = sample.map_err(RequestError::internal)?;
    let sample = sample.map_err(|error| lead.on_read_error(&error))?;
    lead.check()?;
    let dropped = lead.dropped()?;
    let is_dropped =
        index.to_ref().is_some_and(|of| dropped.contains(of.table) || dropped.contains(of.index));
    Ok(if is_dropped { Sample::Finished } else { sample })
}
