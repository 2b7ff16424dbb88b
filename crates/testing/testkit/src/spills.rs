//! Large transactions that a test takes through the phases of their commit.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::{LockOptions, Node, RowLocks, SpillRound, TableStep};
use breccia_shard::transactions::{
    Attempt, Decide, Decision, Identity, Intent, Participant, Prepare, Reply, Request,
};
use breccia_shard::unique::Location;
use breccia_types::edit::{Action, Edit, IfAbsent, IfPresent};
use breccia_types::lock::RowMode;
use breccia_types::transaction::Step;
use breccia_types::{Slot, Table};
use bytes::Bytes;

use crate::phases::send;

/// Stores a value under some keys of an untyped table, in a spill of the returned transaction.
pub async fn spill(
    node: &Node,
    table: &Arc<Table>,
    keys: &[Bytes],
    value: &'static str,
) -> RowLocks {
    let locks = node.transactions().row_locks();
    let location = Location { table: table.to_ref(), partition: table.options.partition };
    let rows = Vec::from_iter(keys.iter().map(|key| (key.clone(), RowMode::Upsert)));
    let options = LockOptions { stamp: 1, ..LockOptions::default() };
    locks.lock_rows(location, &rows, options, &mut |_, _| true).await.expect("locks");
    let if_present = IfPresent::Replace;
    let action = Arc::new(Action { if_absent: IfAbsent::Insert, if_present, ..Action::default() });
    let step = |key: &Bytes| {
        let edit = Edit::new(table.to_ref(), key.clone(), Arc::clone(&action));
        TableStep { table: Arc::clone(table), step: Step::Edit(Edit { row: value.into(), ..edit }) }
    };
    let steps = keys.iter().map(step).collect();
    let table = Arc::clone(table);
    let round = SpillRound { table, revision: None, steps, stamp: 1, savepoint: 0, process_id: 0 };
    node.transactions().spill(&locks, round).await.expect("spills");
    locks.release_rows(|_, _, _| true).done().await;
    locks
}

/// Prepares the spills of a transaction in all shards, and commits them, which finishes only the
/// home's. Pause the resolvers of all nodes first, or they finish the others after a second.
pub async fn decide(node: &Node, locks: &RowLocks) -> Decision {
    let expires_at = node.clock().now().saturating_add(Duration::from_secs(100));
    let id = expires_at.as_micros().cast_unsigned();
    let attempt = Attempt { expires_at, id, coordinator: node.id(), home: Slot::default() };
    let placement = node.placement();
    let mut participants = Vec::new();
    for (shard, slots) in placement.shards() {
        let slot = Slot::new(*slots.start()).expect("a slot");
        let spills = Some((locks.spills(), slot));
        let prepare = Prepare { attempt, shard, waits: false, steps: Vec::new(), spills };
        let reply = send(node, slot, Request::Prepare(prepare).command(None)).await;
        let Reply::Prepared { at } = reply else { panic!("{reply:?}") };
        participants.push(Participant { slots, prepared_at: at });
    }
    let intent = Intent::Commit { steps: Vec::new(), participants };
    let shard = placement.shard_of(attempt.home);
    let decide = Decide { attempt, shard, identity: Identity::default(), intent };
    let reply = send(node, attempt.home, Request::Decide(decide).command(None)).await;
    let Reply::Committed(decision) = reply else { panic!("{reply:?}") };
    decision
}
