//! Shows that the random runs fail without each safety rule.
//!
//! The simulation removes a rule from outside, mostly by forging the field of a message on which the
//! rule depends. Production code has no switch for it.

use breccia_shard::transactions::{Decide, Intent, Reply, Request, Verdict};
use breccia_types::{Outcome, RequestError, Timestamp};

use crate::judge::Property;
use crate::rows::{KEYS, Table};
use crate::run::{Run, SECOND};
use crate::snapshots::take;
use crate::workload::chaos;
use crate::world::{Message, Response, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    HomeRecordsAborts,
    OnlyHomeAborts,
    RecreatedPartsAreDiscarded,
    DecisionsAreBoundToShards,
    FailedGuardsGoHome,
    GetsWaitForPendingWrites,
    TimestampsFollowMessages,
    HorizonsAreCompared,
    PendingWritesNeedAdvance,
    AdvanceMovesClock,
    AdvanceWaitsForParts,
    LeasesBoundRounds,
    CommitsKeepValidatedTime,
    ValidationAdvancesLog,
    PreparedWritesConflict,
}

impl World {
    pub(crate) fn obeys(&self, rule: Rule) -> bool {
        self.removed != Some(rule)
    }

    /// Applies a message as a shard without the removed rule would.
    pub(crate) fn apply_weakened(&mut self, message: &Message, at: Timestamp) -> Outcome {
        let removed = self.removed.and_then(|rule| Some((rule, message.request.clone()?)));
        let replica = &mut self.leader(message.shard).replica;
        let forged = match removed {
            Some((Rule::HomeRecordsAborts, Request::Resolve(_))) => {
                return replica.predict(&message.command, at);
            }
            Some((
                Rule::FailedGuardsGoHome,
                Request::Decide(Decide { intent: Intent::GuardFailed { index, .. }, .. }),
            )) => return Ok(Reply::GuardFailed { index }.encode()),
            Some((Rule::DecisionsAreBoundToShards, Request::Decide(decide))) => {
                Request::Decide(Decide { shard: message.shard, ..decide })
            }
            Some((Rule::CommitsKeepValidatedTime, Request::Decide(mut decide))) => {
                if let Intent::CommitValidated { at: validated_at, .. } = &mut decide.intent {
                    *validated_at = at.max(*validated_at);
                }
                Request::Decide(decide)
            }
            Some((Rule::RecreatedPartsAreDiscarded, Request::Finish(mut finishes))) => {
                if let Some(part) = replica.locks().read().part(&finishes[0].attempt)
                    && let Verdict::Commit { prepared_at, .. } = &mut finishes[0].verdict
                {
                    *prepared_at = part.prepared_at;
                }
                Request::Finish(finishes)
            }
            _ => return replica.apply(&message.command, at),
        };
        replica.apply(&forged.command(message.command.request_id), at)
    }

    /// Returns a response as a coordinator without the removed rule would understand it.
    pub(crate) fn weaken_response(&self, message: &Message, response: Response) -> Response {
        let is_lost = matches!(response, Err(RequestError::OutcomeUnknown { .. }));
        if is_lost && message.commits_across_shards() && !self.obeys(Rule::OnlyHomeAborts) {
            return Ok(Ok(Reply::Aborted.encode()));
        }
        response
    }
}

fn assert_needed(rule: Rule, property: Property) {
    let fails = |seed: &u64| {
        chaos(*seed, Some(rule)).verdict().is_some_and(|violation| violation.property == property)
    };
    let seed = (0..100).find(fails).expect("no run noticed that the rule is missing");
    println!("without {rule:?}, seed {seed} violates {property:?}");
    chaos(seed, None).verify();
}

#[test]
fn an_abort_that_the_home_does_not_record_breaks_atomicity() {
    assert_needed(Rule::HomeRecordsAborts, Property::Atomicity);
}

#[test]
fn a_coordinator_that_aborts_after_a_lost_response_breaks_atomicity() {
    assert_needed(Rule::OnlyHomeAborts, Property::Atomicity);
}

#[test]
fn committing_a_recreated_part_breaks_atomicity() {
    assert_needed(Rule::RecreatedPartsAreDiscarded, Property::Atomicity);
}

#[test]
fn a_decision_that_applies_in_a_successor_breaks_atomicity() {
    assert_needed(Rule::DecisionsAreBoundToShards, Property::Atomicity);
}

#[test]
fn a_failed_guard_that_bypasses_the_home_is_a_false_report() {
    assert_needed(Rule::FailedGuardsGoHome, Property::TrueOutcome);
}

#[test]
fn a_get_that_ignores_pending_writes_breaks_serializability() {
    assert_needed(Rule::GetsWaitForPendingWrites, Property::Serializability);
}

#[test]
fn timestamps_from_independent_clocks_break_restores() {
    assert_needed(Rule::TimestampsFollowMessages, Property::Restore);
}

#[test]
fn states_beyond_the_horizon_of_another_are_no_snapshot() {
    assert_needed(Rule::HorizonsAreCompared, Property::Snapshot);
}

#[test]
fn states_with_pending_writes_are_no_snapshot() {
    assert_needed(Rule::PendingWritesNeedAdvance, Property::Snapshot);
}

#[test]
fn an_advance_that_leaves_the_clock_behind_misses_commits() {
    assert_needed(Rule::AdvanceMovesClock, Property::Snapshot);
}

#[test]
fn an_advance_that_does_not_wait_for_parts_has_half_a_transaction() {
    assert_needed(Rule::AdvanceWaitsForParts, Property::Snapshot);
}

#[test]
fn a_round_that_outlasts_a_lease_misses_the_commits_of_a_successor() {
    let violated = |removed| {
        let (mut run, rows) = (Run::new(0), [0, KEYS - 1].map(|key| Table::Totals.row(key)));
        let [first, last] = rows.map(|row| run.world().shard_of(row));
        run.node.with(|world| {
            world.removed = removed;
            world.leaders.values_mut().for_each(|leader| leader.skew = 9 * SECOND);
            (world.leader(last).skew, world.leader(last).delays_pins) = (SECOND, true);
        });
        let node = run.node.clone();
        let taking = run.spawn(async move { take(&node).await });
        run.pass(SECOND / 100);
        run.world().restart(first, SECOND / 100);
        run.pass(SECOND / 10);
        for row in rows {
            run.join(run.start(vec![row.merge(1)], false)).unwrap();
        }
        run.world().leader(last).delays_pins = false;
        run.join(taking);
        run.verdict().map(|violation| violation.property)
    };
    assert_eq!(violated(Some(Rule::LeasesBoundRounds)), Some(Property::Snapshot));
    assert_eq!(violated(None), None);
}
