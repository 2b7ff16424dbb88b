//! Serializable transactions, whose reads a model of the shards' histories validates.

use std::fmt;
use std::sync::Arc;

use breccia_shard::transactions::{Attempt, Participant, Request};
use breccia_transactions::{Cluster, Transaction, Validator};
use breccia_types::reduce::KeyRange;
use breccia_types::{RequestError, Timestamp};
use futures::future::BoxFuture;

use crate::judge::Property;
use crate::node::Node;
use crate::rows::{Action, Operation};
use crate::run::Run;
use crate::safety::Rule;
use crate::workload::chaos_in;
use crate::world::{Situation, World};
use crate::{SEEDS, setting};

struct Model {
    node: Node,
    reads: Vec<Operation>,
    /// The number of commits that precede the histories.
    known: usize,
    /// The time of the snapshot, which its replies have carried to the coordinator.
    read_at: Timestamp,
}

/// Replaces the checks of rows that an order does not write with a validation.
pub(crate) fn plan(node: &Node, order: usize, transaction: &mut Transaction) {
    let world = &mut *node.world();
    if !world.has_validation || transaction.request_id.is_some() {
        return;
    }
    let order = &mut world.judge.orders[order];
    let all = order.operations.clone();
    let is_check = |operation: &Operation| matches!(operation.action, Action::Check(_));
    let is_read = |it: &Operation| all.iter().filter(|other| other.row == it.row).all(is_check);
    (order.reads, order.operations) = all.iter().partition(|it| is_read(it));
    transaction.steps = order.operations.iter().zip(0..).map(|(it, at)| it.placed(at)).collect();
    let reads = order.reads.clone();
    let known = world.judge.commits.len();
    let read_at = world.judge.latest();
    transaction.validator = Some(Arc::new(Model { node: node.clone(), reads, known, read_at }));
}

impl Model {
    fn is_valid(&self, world: &mut World, read: &Operation, at: Timestamp) -> bool {
        let row = read.row;
        let advances_log = world.obeys(Rule::ValidationAdvancesLog);
        let replica = &mut world.leader(world.shard_of(row)).replica;
        if advances_log && replica.time() < at {
            replica.apply(&Request::Finish(Vec::new()).command(None), at).unwrap();
        }
        let keys = KeyRange::only(row.name().clone());
        let is_prepared = replica.locks().read().has_writes_before(at, &[row.table.id()], &keys);
        matches!(read.action, Action::Check(value) if value == replica.get(row))
            && !(is_prepared && world.obeys(Rule::PreparedWritesConflict))
            && !world.judge.is_overwritten(row, self.known, |order| {
                // A history has only the writes that its shard has applied.
                world.decisions.get(&order).is_none_or(|decision| {
                    world.replica_of(row).locks().read().part(&decision.attempt).is_none()
                })
            })
    }
}

impl Validator for Model {
    fn validate<'a>(
        &'a self,
        _: Attempt,
        participants: &'a [Participant],
    ) -> BoxFuture<'a, Result<Option<Timestamp>, RequestError>> {
        Box::pin(async move {
            let at =
                participants.iter().map(|it| it.prepared_at).fold(self.read_at, Ord::max).next();
            for read in &self.reads {
                self.node.sleep(self.node.with(World::latency)).await;
                let world = &mut *self.node.world();
                if !self.is_valid(world, read, at) {
                    return Err(RequestError::Busy { shard: world.shard_of(read.row) });
                }
            }
            Ok((!self.reads.is_empty()).then_some(at))
        })
    }
}

impl fmt::Debug for Model {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reads.fmt(f)
    }
}

fn validated(seed: u64, removed: Option<Rule>) -> Run {
    let run = Run::new(seed);
    run.world().has_validation = true;
    chaos_in(run, removed)
}

#[test]
fn validated_transactions_are_serializable_in_the_order_of_their_timestamps() {
    let seeds = 0..setting("BRECCIA_SEEDS").unwrap_or(SEEDS / 2);
    let mut has_committed = setting("BRECCIA_SEED").is_some();
    for seed in setting("BRECCIA_SEED").map_or(seeds, |seed| seed..seed + 1) {
        let mut run = validated(seed, None);
        run.verify();
        has_committed |= run.world().reached.contains(&Situation::CommittedAtValidation);
    }
    assert!(has_committed);
}

fn assert_needed(rule: Rule) {
    let fails = |seed: &u64| {
        let violation = validated(*seed, Some(rule)).verdict();
        violation.is_some_and(|violation| violation.property == Property::Serializability)
    };
    let seed = (0..100).find(fails).expect("no run noticed that the rule is missing");
    validated(seed, None).verify();
}

#[test]
fn a_commit_at_the_time_of_its_decision_follows_writes_that_it_has_not_seen() {
    assert_needed(Rule::CommitsKeepValidatedTime);
}

#[test]
fn a_validation_that_leaves_the_log_behind_misses_later_commits() {
    assert_needed(Rule::ValidationAdvancesLog);
}

#[test]
fn a_validation_that_ignores_prepared_writes_allows_write_skew() {
    assert_needed(Rule::PreparedWritesConflict);
}
