//! Runs the tasks of a simulation, and judges its end.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use breccia_shard::transactions::{Attempt, Decision};
use breccia_transactions::{Cluster, finish, resolve, settle};
use breccia_types::limits::{REQUEST_DEADLINE_DEFAULT, TRANSACTION_ATTEMPT_LIFETIME};
use breccia_types::{Slot, Timestamp};
use futures::FutureExt;
use futures::executor::{LocalPool, LocalSpawner};
use futures::future::RemoteHandle;
use futures::task::LocalSpawnExt;

use crate::judge::{Property, Report, Violation};
use crate::node::Node;
use crate::rows::{Operation, Table};
use crate::world::{NODES, World};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
/// The most by which a clock is ahead, which is enough to make attempts expire.
pub(crate) const SKEW_MAX: Duration = Duration::from_secs(150);
/// The simulated time within which every awaited condition must hold.
const WAIT_MAX: Duration = Duration::from_secs(600);

pub(crate) struct Run {
    pub(crate) node: Node,
    seed: u64,
    pool: LocalPool,
}

impl Run {
    pub(crate) fn new(seed: u64) -> Self {
        let run = Self { node: Node::first(World::new(seed)), seed, pool: LocalPool::new() };
        run.world().set_feeds(1, &Table::WITH_FEED);
        run.spawn(resolve_old_records(run.node.clone(), run.pool.spawner())).forget();
        run
    }

    pub(crate) fn world(&self) -> MutexGuard<'_, World> {
        self.node.world()
    }

    /// Starts a task, which crashes when its handle is dropped.
    pub(crate) fn spawn<T>(&self, task: impl Future<Output = T> + 'static) -> RemoteHandle<T> {
        self.pool.spawner().spawn_local_with_handle(task).unwrap()
    }

    pub(crate) fn start(&self, operations: Vec<Operation>, has_id: bool) -> RemoteHandle<Report> {
        let order = self.world().judge.new_order(operations, has_id);
        self.call(order)
    }

    /// Sends an order to the next node.
    pub(crate) fn call(&self, order: usize) -> RemoteHandle<Report> {
        let call = self.world().judge.new_call(order);
        self.spawn(self.node.serving(call % NODES, call).coordinate(REQUEST_DEADLINE_DEFAULT))
    }

    pub(crate) fn until(&mut self, mut condition: impl FnMut(&World) -> bool) {
        let deadline = self.node.elapsed() + WAIT_MAX;
        loop {
            self.pool.run_until_stalled();
            let mut world = self.world();
            if condition(&world) {
                return;
            }
            assert!(world.elapsed < deadline, "the simulation is stuck");
            world.advance();
        }
    }

    pub(crate) fn join<T: 'static>(&mut self, mut task: RemoteHandle<T>) -> T {
        let mut output = None;
        self.until(|_| {
            output = (&mut task).now_or_never();
            output.is_some()
        });
        output.unwrap()
    }

    pub(crate) fn pass(&mut self, duration: Duration) {
        let end = self.node.elapsed() + duration;
        self.until(|world| world.elapsed >= end);
    }

    /// Ends all faults, replays every message before and after its attempt has expired, and returns
    /// the first violation of the whole run.
    pub(crate) fn verdict(&mut self) -> Option<Violation> {
        self.node.with(|world| {
            world.fault_rate = 0.0;
            world.mutes = |_| false;
            world.release();
        });
        self.pass(15 * SECOND);
        let messages = std::mem::take(&mut self.world().repeatable);
        let commits = self.world().judge.commits.len();
        for pause in [SKEW_MAX + TRANSACTION_ATTEMPT_LIFETIME, Duration::ZERO] {
            for message in &messages {
                self.world().transmit_late(message.clone());
            }
            self.pass(5 * SECOND + pause);
        }
        let world = &mut *self.world();
        if world.judge.commits.len() != commits {
            world.judge.fail(Property::ExactlyOnce, "a replayed message committed".to_owned());
        }
        let now = world.clock(Duration::ZERO);
        if !is_idle(world) || !world.working.is_empty() || has_records(world, now) {
            world.judge.fail(Property::NothingRemains, format!("parts: {:?}", parts(world)));
        }
        world.check_rows();
        world.judge.check_reads();
        for call in 0..world.judge.calls.len() {
            world.judge.check_report(call);
        }
        let changes: Vec<_> = world.leaders.values().flat_map(|it| it.replica.changes()).collect();
        world.judge.check_restores(&changes);
        world.judge.violation.take()
    }

    pub(crate) fn verify(&mut self) {
        if let Some(Violation { property, detail }) = self.verdict() {
            panic!("{property:?} is violated: {detail}");
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the seed was {}", self.seed);
        }
    }
}

/// Does the background work of all leaders, for the records that have lasted for a second.
async fn resolve_old_records(node: Node, spawner: LocalSpawner) {
    loop {
        let old_parts = node.with(|world| parts(world));
        let old_decisions = node.with(|world| open_decisions(world));
        node.sleep(SECOND).await;
        let deadline = node.elapsed() + 2 * SECOND;
        for part in node.with(|it| parts(it)).into_iter().filter(|it| old_parts.contains(it)) {
            let node = node.clone();
            let task = async move {
                _ = resolve(&node, part.attempt, part.slot, part.prepared_at, deadline).await
            };
            spawner.spawn_local(task).unwrap();
        }
        let decisions = node.with(|world| open_decisions(world)).into_values();
        for decision in decisions.filter(|it| old_decisions.contains_key(&it.attempt)) {
            let node = node.clone();
            let task = async move {
                if finish(&node, &decision, deadline).await.is_ok() {
                    node.settle_later(decision.attempt);
                }
            };
            spawner.spawn_local(task).unwrap();
        }
        let attempts = std::mem::take(&mut node.world().unsettled);
        _ = settle(&node, attempts, deadline).await;
    }
}

#[derive(Debug, PartialEq)]
pub(crate) struct HeldPart {
    attempt: Attempt,
    slot: Slot,
    prepared_at: breccia_types::Timestamp,
}

pub(crate) fn parts(world: &World) -> Vec<HeldPart> {
    let mut all = Vec::new();
    for leader in world.leaders.values() {
        let locks = leader.replica.locks().read();
        all.extend(locks.parts().map(|it| HeldPart {
            attempt: it.attempt,
            slot: it.slot(),
            prepared_at: it.prepared_at,
        }));
    }
    all
}

pub(crate) fn open_decisions(world: &World) -> BTreeMap<Attempt, Decision> {
    let mut all = BTreeMap::new();
    for leader in world.leaders.values() {
        let locks = leader.replica.locks().read();
        all.extend(locks.open_decisions().map(|it| (it.attempt, it.clone())));
    }
    all
}

/// Whether no shard has a part or an open decision.
pub(crate) fn is_idle(world: &World) -> bool {
    parts(world).is_empty() && open_decisions(world).is_empty()
}

fn has_records(world: &World, now: Timestamp) -> bool {
    let mut replicas = world.leaders.values().map(|leader| &leader.replica);
    replicas.any(|it| it.records_at(now) > 0 || it.locks().read().locked_rows() > 0)
}
