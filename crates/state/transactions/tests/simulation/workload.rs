//! Random clients and faults.

use std::pin::pin;
use std::time::Duration;

use breccia_shard::kv;
use breccia_transactions::Cluster;
use breccia_types::transaction::Step;
use breccia_types::{Command, RequestError};
use futures::future::{Either, join, join_all, select};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::judge::{Property, Report};
use crate::node::Node;
use crate::rows::{KEYS, Operation, Row, Table, UNBALANCED};
use crate::run::{Run, SECOND, SKEW_MAX};
use crate::safety::Rule;
use crate::snapshots::take_snapshots;
use crate::statements::random_statement;
use crate::world::{NODES, World};

const CLIENTS: usize = 6;
const ORDERS_PER_CLIENT: usize = 8;

/// Runs random clients under all faults, until each has made its orders.
pub(crate) fn chaos(seed: u64, removed: Option<Rule>) -> Run {
    chaos_in(Run::new(seed), removed)
}

pub(crate) fn chaos_in(mut run: Run, removed: Option<Rule>) -> Run {
    run.node.with(|world| {
        world.removed = removed;
        world.fault_rate = [0.005, 0.03, 0.12][world.random.random_range(0..3)];
    });
    let _faults = run.spawn(inject_faults(run.node.clone()));
    let _snapshots = run.spawn(take_snapshots(run.node.clone()));
    let clients = (0..CLIENTS).map(|_| {
        Client { node: run.node.clone(), random: StdRng::seed_from_u64(run.node.random()) }.run()
    });
    let clients = run.spawn(join_all(clients));
    run.join(clients);
    run
}

struct Client {
    node: Node,
    random: StdRng,
}

impl Client {
    async fn run(mut self) {
        for _ in 0..ORDERS_PER_CLIENT {
            if self.random.random_bool(0.3) {
                self.write().await;
            }
            let operations = self.operations().await;
            let has_id = self.random.random_bool(0.5);
            let order = self.node.world().judge.new_order(operations, has_id);
            if has_id && self.random.random_bool(0.2) {
                join(self.call(order), self.call(order)).await;
            }
            for _ in 0..if has_id { 3 } else { 1 } {
                if let Some(Ok(_) | Err(RequestError::GuardFailed { .. })) = self.call(order).await
                {
                    break;
                }
            }
        }
    }

    async fn operations(&mut self) -> Vec<Operation> {
        if self.node.world().has_statements && self.random.random_bool(0.8) {
            return random_statement(&mut self.random);
        }
        let mut operations = Vec::new();
        for _ in 0..self.random.random_range(1..=2) {
            let mut table = Table::UNTYPED[self.random.random_range(0..Table::UNTYPED.len())];
            if self.node.world().has_validation && self.random.random_bool(0.7) {
                table = Table::Flags;
            }
            let keys =
                if matches!(table, Table::Totals | Table::Counts) { UNBALANCED } else { KEYS };
            let from = table.row(self.random.random_range(0..keys));
            let to = table.row((from.key + self.random.random_range(1..keys)) % keys);
            let amount = self.random.random_range(1..1_000_000);
            match table {
                // Two transfers could overwrite each other's balances.
                Table::Accounts if !operations.is_empty() => {}
                Table::Accounts => {
                    let debited = self.get(from).await;
                    let credited = self.get(to).await;
                    operations.push(from.swap(debited, debited.unwrap_or(0) - amount));
                    operations.push(to.check(credited));
                    operations.push(to.set(Some(credited.unwrap_or(0) + amount)));
                }
                Table::Flags => {
                    operations.push(to.set((amount % 5 != 0).then_some(amount)));
                    operations.push(from.check(self.get(from).await));
                }
                Table::Totals | Table::Counts | Table::Stock => {
                    operations.extend([from.merge(-amount), to.merge(amount)]);
                    match amount % 3 {
                        0 => _ = self.get(to).await,
                        1 => operations.push(table.row(UNBALANCED).merge(1)),
                        _ => {}
                    }
                }
            }
        }
        operations
    }

    /// Calls a random node. Returns `None` if the coordinator crashes.
    fn call(&mut self, order: usize) -> impl Future<Output = Option<Report>> + use<> {
        let call = self.node.world().judge.new_call(order);
        let node = self.node.serving(self.random.random_range(0..NODES), call);
        let timeout =
            Duration::from_millis([10, 500, 10_000, 10_000][self.random.random_range(0..4)]);
        let lifetime = node.with(|it| if it.is_faulty() { it.up_to(15) } else { 60 * SECOND });
        async move {
            match select(pin!(node.clone().coordinate(timeout)), pin!(node.sleep(lifetime))).await {
                Either::Left((report, _)) => Some(report),
                Either::Right(_) => None,
            }
        }
    }

    async fn write(&mut self) {
        let value = self.random.random_range(1..1_000_000);
        let operation = match value % 4 {
            0 => Table::Totals.row(UNBALANCED).merge(value),
            1 => Table::Counts.row(UNBALANCED).merge(value),
            _ => Table::Flags.row(self.random.random_range(0..KEYS)).set(Some(value)),
        };
        let Step::Write(write) = operation.step() else { panic!("not a write") };
        let payload = kv::codec::encode_write(&write);
        let command = Command { service: kv::SERVICE_ID, request_id: None, payload };
        let order = self.node.world().judge.new_order(vec![operation], false);
        let call = self.node.world().judge.new_call(order);
        let shard = self.node.placement().shard_of(operation.row.slot());
        _ = self.node.serving(0, call).send(shard, command, self.node.elapsed() + SECOND).await;
    }

    async fn get(&self, row: Row) -> Option<i64> {
        let must_wait = |world: &mut World| {
            world.obeys(Rule::GetsWaitForPendingWrites)
                && world.replica_of(row).locks().has_pending_write(row.table.id(), row.name())
        };
        let mut pause = self.node.with(|world| world.up_to(3));
        self.node.sleep(pause).await;
        while self.node.with(must_wait) {
            pause = (pause * 2).min(SECOND / 4);
            self.node.sleep(pause).await;
        }
        let mut world = self.node.world();
        let value = world.replica_of(row).get(row);
        world.judge.check_value(Property::Serializability, row, value);
        value
    }
}

/// Waits until some messages have arrived, so that rare actions meet transactions under way.
pub(crate) async fn wait_for_traffic(node: &Node, steps_max: usize) {
    let goal = node.with(|world| world.steps + world.random.random_range(1..steps_max));
    while node.with(|world| world.steps < goal) {
        node.sleep(node.with(|world| world.up_to(30))).await;
    }
}

async fn inject_faults(node: Node) {
    loop {
        wait_for_traffic(&node, 150).await;
        node.with(|world| {
            let row = Table::Flags.row(world.random.random_range(0..KEYS));
            let shard = world.shard_of(row);
            let duration = world.up_to(300);
            let skew = if world.random.random_bool(0.2) { SKEW_MAX } else { duration };
            match world.random.random_range(0..5) {
                0 => world.split_below(row),
                1 => world.leader(shard).skew = skew,
                2 => world.nodes[row.key % NODES].skew = skew,
                3 => world.restart(shard, Duration::ZERO),
                _ => world.restart(shard, duration),
            }
        });
    }
}
