//! Takes passes from phase to phase, while this node leads the meta shard.
//!
//! Every step follows from stored state and can be repeated, so two drivers do no harm.

use std::time::Duration;

use breccia_meta::rules::{PassRecord, PassResult, PassStep, RulesChange};
use breccia_meta::{ClusterState, MetaWrite};
use breccia_shard::passes::{PassEnd, VIOLATIONS_MAX};
use breccia_types::ShardId;
use futures::future::{BoxFuture, FutureExt, join_all};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::status::Tally;
use crate::base::meta::MetaLog;
use crate::storage::local::LocalShard;
use crate::storage::replicas::ShardMap;

/// The bounds on the pause between two looks at the shards. Within them, it is a quarter of the
/// time since the rules changed, so that the end of a short phase is noticed at once.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The background task that ends the phases of passes.
pub(crate) struct Driver {
    pub(crate) meta: MetaLog,
    pub(crate) shards: ShardMap,
    /// Installs the table rules in the available shards. It does not keep the node open.
    pub(crate) install_rules: Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>,
}

impl Driver {
    /// Runs until the node stops.
    pub(crate) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.keep_driving()).await;
    }

    async fn keep_driving(&self) {
        let mut changes = self.meta.cluster.changes();
        let mut revision = 0;
        let mut revised_at = Instant::now();
        loop {
            changes.mark_unchanged();
            let state = self.meta.cluster.state();
            let Some(state) = state.filter(|it| !it.rules.wanted.passes.is_empty()) else {
                // The sender lives as long as the view, so waiting for a change cannot fail.
                let _ = changes.changed().await;
                continue;
            };
            if state.rules.wanted.revision != revision {
                revision = state.rules.wanted.revision;
                revised_at = Instant::now();
            }
            if self.leads_meta() && state.pending_restore().is_none() {
                (self.install_rules)().await;
                let driving: Vec<_> =
                    state.rules.running_passes().map(|it| self.drive(&state, it).boxed()).collect();
                if join_all(driving).await.contains(&true) {
                    (self.install_rules)().await;
                }
            }
            let pause = (revised_at.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX);
            let _ = timeout(pause, changes.changed()).await;
        }
    }

    fn leads_meta(&self) -> bool {
        self.shards.load().get(&ShardId::META).is_some_and(LocalShard::is_led_here)
    }

    /// Takes the next step of a pass if one is due, and returns whether it did.
    async fn drive(&self, state: &ClusterState, pass: &PassRecord) -> bool {
        let has_table = state.tables.values().any(|table| table.id == pass.origin.table);
        let tally = Tally::collect(&self.meta, pass.phase).await;
        let Some(step) = next_step(pass, has_table, &tally) else { return false };
        if let PassStep::Finish { result, .. } = &step {
            tracing::info!(
                pass = %pass.origin.id, table = %pass.origin.name, phase = pass.kind.name(),
                end = result.end.name(), rows_changed = result.rows_changed,
                "a phase of a pass has ended"
            );
        }
        let write = MetaWrite::Rules { change: RulesChange::Pass { step } };
        let recorded = self.meta.change(&write).await;
        if let Err(error) = &recorded {
            tracing::warn!(%error, pass = %pass.origin.id, "cannot advance a pass; will retry");
        }
        recorded.is_ok()
    }
}

/// An edit is finished only after it has ended in every shard, which makes its count exact. A
/// schema change that has gone wrong has nothing to count.
fn next_step(pass: &PassRecord, has_table: bool, tally: &Tally) -> Option<PassStep> {
    // Another schema would make the whole table unavailable until the missing shard returns.
    if !pass.kind.is_edit() && has_table && tally.problem.is_some() {
        return None;
    }
    let has_ended = tally.ends.len() == tally.shards;
    let failure = failure(&tally.ends);
    let end = if has_ended && failure.is_none() {
        PassEnd::Done
    } else {
        pass.stop.clone().or(failure).or((!has_table).then_some(PassEnd::TableGone))?
    };
    if has_ended || !pass.kind.is_edit() {
        let Tally { rows_read, rows_changed, .. } = *tally;
        let result = PassResult { end, rows_read, rows_changed };
        return Some(PassStep::Finish { phase: pass.phase, result });
    }
    pass.stop.is_none().then_some(PassStep::Stop { id: pass.origin.id, end })
}

/// Combines the results of the shards that have not succeeded.
fn failure(ends: &[PassEnd]) -> Option<PassEnd> {
    let mut violations = Vec::new();
    for end in ends {
        if let PassEnd::Failed(found) = end {
            violations.extend_from_slice(found);
        }
    }
    if violations.is_empty() {
        return ends.iter().find(|end| **end != PassEnd::Done).cloned();
    }
    violations.sort_by(|one, other| one.key.cmp(&other.key));
    violations.dedup();
    violations.truncate(VIOLATIONS_MAX);
    Some(PassEnd::Failed(violations))
}

#[cfg(test)]
mod tests {
    use breccia_meta::rules::{PassId, PassOrigin};
    use breccia_shard::passes::{PassKind, PhaseId};
    use breccia_types::{TableId, Timestamp};

    use super::PassEnd::{Canceled, Done, Interrupted, TableGone};
    use super::*;

    #[test]
    fn an_edit_is_reported_only_after_every_shard_has_stopped() {
        let id = PassId(1);
        let phase = PhaseId(2);
        let stop = |end| Some(PassStep::Stop { id, end });
        let finish = |end| {
            let result = PassResult { end, rows_read: 0, rows_changed: 0 };
            Some(PassStep::Finish { phase, result })
        };
        for (kind, stop, has_table, ends, expected) in [
            (PassKind::Update, None, true, vec![Done], None),
            (PassKind::Update, None, true, vec![Interrupted], stop(Interrupted)),
            (PassKind::Update, None, false, vec![], stop(TableGone)),
            (PassKind::Update, Some(Canceled), true, vec![Canceled], None),
            (PassKind::Update, Some(TableGone), false, vec![Canceled, Done], finish(TableGone)),
            (PassKind::Update, Some(Canceled), true, vec![Done, Done], finish(Done)),
            (PassKind::Check, Some(Canceled), true, vec![], finish(Canceled)),
            (PassKind::Rewrite, None, true, vec![Done], None),
        ] {
            let table = TableId::new(16);
            let pass = PassRecord {
                origin: PassOrigin {
                    id,
                    statement: None,
                    user: "u".into(),
                    name: "t".into(),
                    table,
                },
                started_at: Timestamp::MIN,
                changed_at: Timestamp::MIN,
                phase,
                kind,
                stop,
                result: None,
            };
            let tally = Tally { shards: 2, ends, ..Tally::default() };
            assert_eq!(next_step(&pass, has_table, &tally), expected, "{pass:?} {tally:?}");
            if !kind.is_edit() {
                let tally = Tally { problem: Some("a shard is down".into()), ..tally };
                assert_eq!(next_step(&pass, has_table, &tally), None, "{pass:?}");
            }
        }
    }
}
