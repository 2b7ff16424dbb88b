//! A model of the rounds of a snapshot, around the real decision and the real replay.

use std::sync::Arc;
use std::time::Duration;

use breccia_shard::replay;
use breccia_store::HeldSnapshot;
use breccia_transactions::Cluster;
use breccia_types::reduce::KeyRange;
use breccia_types::validity::Validity;
use breccia_types::{ShardId, Timestamp};
use futures::future::join_all;

use crate::judge::Values;
use crate::leader::Leader;
use crate::node::Node;
use crate::replica::{read, services};
use crate::rows::{Row, Table};
use crate::safety::Rule;
use crate::workload::wait_for_traffic;
use crate::world::{Situation, World};

const LEASE: Duration = Duration::from_millis(20);

struct Pin {
    shard: ShardId,
    term: u64,
    state: Arc<dyn HeldSnapshot>,
}

/// Takes and checks one snapshot after the other. Several run at a time.
pub(crate) async fn take_snapshots(node: Node) {
    let keep_taking = async || {
        loop {
            wait_for_traffic(&node, 30).await;
            if take(&node).await.is_none() {
                node.world().reached.insert(Situation::PinLost);
            }
        }
    };
    let _: Vec<()> = join_all([keep_taking(), keep_taking()]).await;
}

pub(crate) async fn take(node: &Node) -> Option<()> {
    let (began, acknowledged) = (node.elapsed(), node.world().judge.acknowledged());
    let shards = Vec::from_iter(node.world().placement.shards().map(|(shard, _)| shard));
    let pinned = join_all(shards.into_iter().map(|shard| pin(node, shard))).await;
    let (mut pins, validities): (Vec<_>, Vec<_>) = pinned.into_iter().collect::<Option<_>>()?;
    let validity = validities.into_iter().fold(Validity::default(), Validity::and);
    let is_snapshot =
        node.with(|it| weakened(it, validity).is_snapshot(pins.len(), it.elapsed - began));
    let mut known = node.world().judge.commits.len();
    if !is_snapshot {
        let began = node.elapsed();
        let advanced =
            join_all(pins.iter_mut().map(|it| advance(node, it, validity.applied))).await;
        advanced.into_iter().collect::<Option<()>>()?;
        known = node.world().judge.commits.len();
        if node.elapsed() - began >= LEASE && node.world().obeys(Rule::LeasesBoundRounds) {
            let confirmed = join_all(pins.iter().map(|it| confirm(node, it))).await;
            confirmed.into_iter().collect::<Option<()>>()?;
        }
    }
    let world = &mut *node.world();
    world.reached.insert(if is_snapshot {
        Situation::PinsWereSnapshot
    } else {
        Situation::PinsAdvanced
    });
    let value = |row| Some((row, pins.iter().find_map(|pin| read(pin.state.reader(), row))?));
    let values: Values = Row::all().filter_map(value).collect();
    world.judge.check_snapshot(&values, (validity.applied, known), acknowledged);
    Some(())
}

fn weakened(world: &World, validity: Validity) -> Validity {
    match world.removed {
        Some(Rule::HorizonsAreCompared) => Validity { horizon: Timestamp::MAX, ..validity },
        Some(Rule::PendingWritesNeedAdvance) => Validity { has_pending: false, ..validity },
        Some(Rule::LeasesBoundRounds) => Validity { lease: Duration::MAX, ..validity },
        _ => validity,
    }
}

/// Returns the leader of a shard, whose lease then lasts for [`LEASE`].
fn leader(world: &mut World, shard: ShardId) -> Option<&mut Leader> {
    let leader = world.leaders.get_mut(&shard).filter(|it| it.down_until <= world.elapsed)?;
    leader.leased_until = world.elapsed + LEASE;
    Some(leader)
}

async fn pin(node: &Node, shard: ShardId) -> Option<(Pin, Validity)> {
    node.sleep(node.with(World::latency)).await;
    while node.with(|world| world.leaders.get(&shard).is_some_and(|it| it.delays_pins)) {
        node.sleep(Duration::from_millis(1)).await;
    }
    let world = &mut *node.world();
    let wall = world.clock(world.leaders.get(&shard)?.skew);
    let leader = leader(world, shard)?;
    let applied = leader.replica.time();
    leader.seen = leader.seen.max(wall).max(applied);
    let locks = leader.replica.locks().read();
    let is_written = |table: &Table| locks.has_pending_writes(table.id(), &KeyRange::default());
    let has_pending = Table::ALL.iter().any(is_written);
    let validity = Validity { applied, horizon: leader.seen, lease: LEASE, has_pending };
    Some((Pin { shard, term: leader.term, state: leader.replica.pin() }, validity))
}

async fn advance(node: &Node, pin: &mut Pin, until: Timestamp) -> Option<()> {
    let tables = Table::ALL.map(Table::id);
    loop {
        node.sleep(node.with(World::latency)).await;
        let world = &mut *node.world();
        let [moves_clock, waits] =
            [Rule::AdvanceMovesClock, Rule::AdvanceWaitsForParts].map(|it| world.obeys(it));
        let leader = leader(world, pin.shard).filter(|it| it.term == pin.term)?;
        if moves_clock {
            leader.seen = leader.seen.max(until);
        }
        let locks = leader.replica.locks();
        if waits && locks.read().has_writes_before(until, &tables, &KeyRange::default()) {
            continue;
        }
        let log = leader.replica.log();
        let replayed = |entries: &[_]| {
            let base = (pin.shard, Arc::clone(&pin.state));
            replay::advance(base, &services(), entries.iter(), until).unwrap()
        };
        let earlier = replayed(&log[..log.partition_point(|entry| entry.timestamp < until)]);
        pin.state = replayed(log);
        if Row::all().any(|row| read(earlier.reader(), row) != read(pin.state.reader(), row)) {
            world.reached.insert(Situation::LaterFinishReplayed);
        }
        return Some(());
    }
}

async fn confirm(node: &Node, pin: &Pin) -> Option<()> {
    node.sleep(node.with(World::latency)).await;
    leader(&mut node.world(), pin.shard).filter(|it| it.term == pin.term).map(drop)
}
