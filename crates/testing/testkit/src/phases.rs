//! Transactions over two shards that a test takes through their phases, or repeats without a pause.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use breccia_node::{Node, TableStep};
use breccia_ring::slot_of;
use breccia_shard::transactions::{
    Attempt, Decide, Decision, Identity, Intent, Participant, PlacedStep, Prepare, Reply, Request,
};
use breccia_types::transaction::Step;
use breccia_types::{Command, RequestId, Slot, Table};
use bytes::Bytes;
use tokio::sync::watch;

use crate::waiting::wait_until;

/// A transaction with one step at its home and the others in one part. Pause the resolvers of all
/// nodes first, or they end it after a second.
pub struct Phased {
    node: Node,
    prepare: Prepare,
    decide: Decide,
}

impl Phased {
    /// Prepares all steps but the first, which must be in another shard and becomes the home.
    pub async fn prepare(node: &Node, steps: impl Into<Vec<TableStep>>) -> Self {
        let steps = steps.into();
        let identity = Identity::of(steps.iter().map(|it| (it.table.name.as_str(), &it.step)));
        let mut steps: Vec<_> = (0..).zip(steps).map(|(index, it)| placed(index, it)).collect();
        let home = steps.remove(0);
        let slot = steps.first().expect("a second step").slot;
        let expires_at = node.clock().now().saturating_add(Duration::from_secs(100));
        let id = expires_at.as_micros().cast_unsigned();
        let attempt = Attempt { expires_at, id, coordinator: node.id(), home: home.slot };
        let placement = node.placement();
        let prepare =
            Prepare { attempt, shard: placement.shard_of(slot), waits: false, steps, spills: None };
        let reply = send(node, slot, Request::Prepare(prepare.clone()).command(None)).await;
        let Reply::Prepared { at } = reply else { panic!("{reply:?}") };
        let slots = placement.slot_range(prepare.shard).expect("a data shard");
        let participants = vec![Participant { slots, prepared_at: at }];
        let intent = Intent::Commit { steps: vec![home], participants };
        let decide = Decide { attempt, shard: placement.shard_of(attempt.home), identity, intent };
        Self { node: node.clone(), prepare, decide }
    }

    /// Returns the transaction's only attempt.
    #[must_use]
    pub const fn attempt(&self) -> &Attempt {
        &self.prepare.attempt
    }

    /// Delivers a duplicate of the prepare.
    pub async fn prepare_again(&self) -> Reply {
        let slot = self.prepare.steps.first().expect("a step").slot;
        send(&self.node, slot, Request::Prepare(self.prepare.clone()).command(None)).await
    }

    /// Decides and finishes the transaction.
    pub async fn commit(&self) {
        self.finish(&self.decide().await).await;
    }

    /// Commits the transaction, which applies only the write at its home.
    pub async fn decide(&self) -> Decision {
        let reply = self.try_decide(None).await;
        let Reply::Committed(decision) = reply else { panic!("{reply:?}") };
        decision
    }

    /// Asks the shard that now has the home slot to commit, and returns its reply.
    pub async fn try_decide(&self, request_id: Option<RequestId>) -> Reply {
        let command = Request::Decide(self.decide.clone()).command(request_id);
        send(&self.node, self.attempt().home, command).await
    }

    /// Applies the part, also if its shard has split, and leaves the decision open.
    pub async fn finish(&self, decision: &Decision) {
        for step in &self.prepare.steps {
            let finish = Request::Finish(vec![decision.finish_at(step.slot)]);
            send(&self.node, step.slot, finish.command(None)).await;
        }
    }
}

/// Runs a request until it waits for a lock on one of these nodes, and returns it unfinished.
pub async fn blocked<'n, F: Future>(
    nodes: impl IntoIterator<Item = &'n Node> + Copy,
    request: F,
) -> Pin<Box<F>> {
    let waits = || nodes.into_iter().map(|it| it.transactions().metrics().lock_waits).sum::<u64>();
    let before = waits();
    let mut request = Box::pin(request);
    tokio::select! {
        _ = &mut request => panic!("the request did not wait for the lock"),
        () = wait_until("the request waits for a lock", async || waits() > before) => {}
    }
    request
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

pub(crate) async fn send(node: &Node, slot: Slot, command: Command) -> Reply {
    let shard = node.placement().shard_of(slot);
    let outcome = node.transactions().send_raw(shard, command).await;
    Reply::decode(outcome.expect("is sent").expect("is applied")).expect("decodes")
}
