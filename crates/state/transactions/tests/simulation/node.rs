//! A simulated node, on which the real coordinator and resolver run.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use breccia_ring::Placement;
use breccia_shard::transactions::{Attempt, Identity};
use breccia_transactions::{Cluster, Spilled, Transaction, commit};
use breccia_types::transaction::Committed;
use breccia_types::{Command, NodeId, RequestId, ShardId, Timestamp};
use futures::channel::oneshot;
use rand::RngExt;

use crate::judge::{Property, Report};
use crate::world::{Response, World};
use crate::{statements, validation};

#[derive(Clone)]
pub(crate) struct Node {
    world: Arc<Mutex<World>>,
    index: usize,
    call: Option<usize>,
}

impl Node {
    pub(crate) fn first(world: World) -> Self {
        Self { world: Arc::new(Mutex::new(world)), index: 0, call: None }
    }

    pub(crate) fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn with<T>(&self, action: impl FnOnce(&mut World) -> T) -> T {
        action(&mut self.world())
    }

    /// Returns a node whose messages belong to a call.
    pub(crate) fn serving(&self, index: usize, call: usize) -> Self {
        Self { index, call: Some(call), ..self.clone() }
    }

    /// Coordinates the node's call, and has its report judged.
    pub(crate) async fn coordinate(self, timeout: Duration) -> Report {
        let call = self.call.unwrap();
        let number = self.world().judge.calls[call].order;
        let mut transaction = self.with(|world| {
            let order = &world.judge.orders[number];
            let numbered = order.operations.iter().zip(0..);
            let steps: Vec<_> = numbered.map(|(operation, at)| operation.placed(at)).collect();
            let identity = Identity::of(steps.iter().map(|placed| ("table", &placed.step)));
            let request_id = order.has_id.then(|| RequestId::named(&number.to_be_bytes()));
            Transaction {
                steps,
                home: None,
                request_id,
                identity,
                former_homes: Vec::new(),
                timeout,
                lock_timeout: None,
                validator: None,
                spilled: Spilled::default(),
            }
        });
        statements::plan(&self.world(), call, &mut transaction);
        validation::plan(&self, number, &mut transaction);
        let result = commit(&self, transaction).await;
        let world = &mut *self.world();
        let report = result.map(|edited| {
            world.judge.check_changed(number, &edited.changed);
            Committed { at: edited.at }
        });
        world.judge.calls[call].report = Some(report.clone());
        world.judge.check_report(call);
        if report.is_ok() && has_unfinished_part(world, number) {
            world.judge.fail(Property::TrueOutcome, format!("call {call} succeeded too early"));
        }
        report
    }
}

fn has_unfinished_part(world: &World, order: usize) -> bool {
    let Some(decision) = world.decisions.get(&order) else { return false };
    world.leaders.values().any(|leader| {
        leader.replica.locks().read().part(&decision.attempt).is_some_and(|part| {
            let mut listed = decision.participants.iter();
            listed.any(|it| it.prepared_at == part.prepared_at)
        })
    })
}

impl Cluster for Node {
    fn node(&self) -> NodeId {
        NodeId::new(self.index as u64 + 1)
    }

    fn placement(&self) -> Arc<Placement> {
        Arc::clone(&self.world().nodes[self.index].placement)
    }

    async fn send(&self, shard: ShardId, command: Command, deadline: Duration) -> Response {
        self.with(|world| world.send(shard, command, self.call, deadline)).await.unwrap()
    }

    fn elapsed(&self) -> Duration {
        self.world().elapsed
    }

    fn now(&self) -> Timestamp {
        self.with(|world| world.clock(world.nodes[self.index].skew))
    }

    async fn sleep(&self, duration: Duration) {
        let (sender, receiver) = oneshot::channel();
        self.world().after(duration, |_| _ = sender.send(()));
        receiver.await.unwrap();
    }

    fn random(&self) -> u64 {
        self.world().random.random()
    }

    fn begin(&self, attempt: &Attempt) {
        self.world().working.insert(*attempt);
    }

    fn end(&self, attempt: &Attempt) {
        self.world().working.remove(attempt);
    }

    async fn is_working(&self, attempt: &Attempt) -> bool {
        self.sleep(self.with(World::latency)).await;
        self.with(|it| it.working.contains(attempt) && !it.random.random_bool(5.0 * it.fault_rate))
    }

    fn settle_later(&self, attempt: Attempt) {
        let mut world = self.world();
        if !world.is_faulty() {
            world.unsettled.push(attempt);
        }
    }
}
