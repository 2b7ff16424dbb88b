//! Transactions over two shards that a test takes through their phases, or repeats without a pause.

use std::sync::Arc;
use std::time::Duration;

use breccia_node::{Node, TableStep};
use breccia_ring::slot_of;
use breccia_service::transactions::{
    Attempt, Decide, Decision, Identity, Intent, Participant, PlacedStep, Prepare, Reply, Request,
};
use breccia_types::transaction::Step;
use breccia_types::{Slot, Table};
use bytes::Bytes;
use tokio::sync::watch;

/// A transaction with one write at its home and one in a part. Pause the resolvers of all nodes
/// first, or they end it after a second.
pub struct Phased {
    node: Node,
    attempt: Attempt,
    home: PlacedStep,
    part_slot: Slot,
    participant: Participant,
}

impl Phased {
    /// Prepares the second step. The first one must be in another shard, which becomes the home.
    pub async fn prepare(node: &Node, [home, part]: [TableStep; 2]) -> Self {
        let home = placed(0, home);
        let part = placed(1, part);
        let part_slot = part.slot;
        let expires_at = node.clock().now().saturating_add(Duration::from_secs(100));
        let id = expires_at.as_micros().cast_unsigned();
        let attempt = Attempt { expires_at, id, coordinator: node.id(), home: home.slot };
        let shard = node.placement().shard_of(part_slot);
        let prepare = Prepare { attempt, shard, waits: false, steps: vec![part] };
        let reply = send(node, part_slot, Request::Prepare(prepare)).await;
        let Reply::Prepared { at } = reply else { panic!("{reply:?}") };
        let participant = Participant { slots: part_slot.get()..=part_slot.get(), prepared_at: at };
        Self { node: node.clone(), attempt, home, part_slot, participant }
    }

    /// Commits the transaction, which applies only the write at its home.
    pub async fn decide(&self) -> Decision {
        let participants = vec![self.participant.clone()];
        let decide = Decide {
            attempt: self.attempt,
            shard: self.node.placement().shard_of(self.home.slot),
            identity: Identity::default(),
            intent: Intent::Commit { steps: vec![self.home.clone()], participants },
        };
        let reply = send(&self.node, self.home.slot, Request::Decide(decide)).await;
        let Reply::Committed(decision) = reply else { panic!("{reply:?}") };
        decision
    }

    /// Applies the part, and leaves the decision open.
    pub async fn finish(&self, decision: &Decision) {
        let finish = Request::Finish(vec![decision.finish(&self.participant)]);
        send(&self.node, self.part_slot, finish).await;
    }
}

/// Returns two keys with this prefix that are in different shards.
#[must_use]
pub fn keys_apart(node: &Node, table: &Table, prefix: &str) -> [Bytes; 2] {
    let shard_of = |key: &Bytes| node.placement().shard_of(slot_of(table.options.partition, key));
    let mut keys = (0..1_000).map(|number| Bytes::from(format!("{prefix}{number}")));
    let first = keys.next().expect("a key");
    let second = keys.find(|key| shard_of(key) != shard_of(&first)).expect("two shards");
    [first, second]
}

/// Returns the steps that write `{"n":amount}` to the first table and key, and the negated amount
/// to the second.
#[must_use]
pub fn transfer(tables: &[Arc<Table>; 2], keys: &[Bytes; 2], amount: i64) -> [TableStep; 2] {
    let put = |table: &Arc<Table>, key: &Bytes, amount: i64| {
        let write = table.put(key.clone(), format!(r#"{{"n":{amount}}}"#).into());
        TableStep { table: Arc::clone(table), step: Step::Write(write) }
    };
    [put(&tables[0], &keys[0], amount), put(&tables[1], &keys[1], -amount)]
}

/// Commits a [`transfer`] of 1, 2, 3 and so on, until the returned receiver of the last
/// acknowledged amount is dropped.
#[must_use]
pub fn keep_transferring(
    node: Node,
    tables: [Arc<Table>; 2],
    keys: [Bytes; 2],
) -> watch::Receiver<i64> {
    let (acknowledged, receiver) = watch::channel(0);
    tokio::spawn(async move {
        for amount in 1..i64::MAX {
            let steps = transfer(&tables, &keys, amount).to_vec();
            let committed = node.transactions().commit(steps, None).await;
            if acknowledged.is_closed() {
                return;
            }
            committed.expect("commits");
            acknowledged.send_replace(amount);
        }
    });
    receiver
}

fn placed(index: u32, TableStep { table, step }: TableStep) -> PlacedStep {
    let slot = slot_of(table.options.partition, step.key().expect("a key"));
    PlacedStep { index, slot, step }
}

async fn send(node: &Node, slot: Slot, request: Request) -> Reply {
    let shard = node.placement().shard_of(slot);
    let outcome = node.transactions().send_raw(shard, request.command(None)).await;
    Reply::decode(outcome.expect("is sent").expect("is applied")).expect("decodes")
}
