//! Cuts of a cluster in one process.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use breccia_store::{Engine, IfMissing, RocksEngine, RocksOptions, key, row};
use breccia_testkit::waiting::wait_until;
use breccia_types::{NodeId, ShardId, Table, TableOptions, Timestamp};
use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::watch;

use super::CutCoordinator;
use crate::{MembershipKind, Node, NodeConfig, Peering};

const SHARDS: u32 = 2;

async fn open(path: &Path, first: Option<&Node>) -> Node {
    let peering = Peering {
        listen: "127.0.0.1:0".to_owned(),
        advertise: None,
        join: first.iter().map(|node| node.cluster().peer_address()).collect(),
        zone: String::new(),
        membership: MembershipKind::default(),
    };
    let (shards, peering) = (first.is_none().then_some(SHARDS), Some(peering));
    let config = NodeConfig { shards, peering, memory_bytes: 64 << 20, ..NodeConfig::new(path) };
    Node::open(config).await.expect("opens")
}

fn key_in(node: &Node, table: &Table, shard: ShardId) -> Bytes {
    let mut keys = (0..1_000).map(|number| Bytes::from(format!("key-{number}")));
    keys.find(|key| node.shard_of(node.slot(table, key)) == shard).expect("a key")
}

/// Writes 1, 2, 3 and so on to each key in turn, until `rounds` has no receiver.
async fn count_up(node: Node, table: Arc<Table>, keys: [Bytes; 2], rounds: watch::Sender<u64>) {
    for round in 1_u64.. {
        for key in &keys {
            let put = table.put(key.clone(), round.to_be_bytes().to_vec().into());
            node.write(&table, put, None).await.expect("writes");
        }
        if rounds.send(round).is_err() {
            return;
        }
    }
}

/// A coordinator whose requests and responses are each delayed by half of `round_trip`.
fn coordinator_at(node: &Node, round_trip: Duration) -> CutCoordinator {
    let mut coordinator = node.wiring().cut_coordinator();
    let direct = Arc::clone(&coordinator.rpc);
    coordinator.rpc = Arc::new(move |to, request, within| {
        let asking = direct(to, request, within);
        Box::pin(async move {
            tokio::time::sleep(round_trip / 2).await;
            let response = asking.await;
            tokio::time::sleep(round_trip / 2).await;
            response
        })
    });
    coordinator
}

fn counter_in(engine: &RocksEngine, shard: ShardId, export: &Path, raw_key: &[u8]) -> u64 {
    engine.check_export(shard, export).expect("is intact");
    let stored = engine.import_shard(shard, export).expect("imports").get(raw_key).expect("reads");
    let row = row::decode(stored.expect("a row"), Timestamp::MIN).expect("decodes");
    u64::from_be_bytes(row.expect("a row").value.as_ref().try_into().expect("eight bytes"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_never_has_the_second_of_two_dependent_writes_without_the_first() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        nodes.push(open(&directory.path().join(name), nodes.first()).await);
    }
    let (first, shards) = (&nodes[0], [0, 1].map(ShardId::new));
    wait_until("every node has every shard", async || {
        shards.iter().all(|shard| first.placement().voters(*shard).count() == 3)
    })
    .await;
    let table = first.create_table("t", TableOptions::default()).await.expect("creates");
    let keys = shards.map(|shard| key_in(first, &table, shard));
    let (sender, mut rounds) = watch::channel(0);
    let writer = tokio::spawn(count_up(first.clone(), Arc::clone(&table), keys.clone(), sender));
    let options =
        RocksOptions { memory_bytes: 64 << 20, background_jobs: 2, new: IfMissing::Create };
    let engine = RocksEngine::open(&directory.path().join("imports"), &options, Arc::default());
    let engine = engine.expect("opens");

    for turn in 0..9 {
        rounds.changed().await.expect("the writer continues");
        let acknowledged = *rounds.borrow_and_update();
        let holders = [&nodes[turn % 3], &nodes[turn / 3]];
        let mut chosen: BTreeMap<ShardId, NodeId> =
            shards.into_iter().zip(holders.map(Node::id)).collect();
        chosen.insert(ShardId::META, first.id());
        let round_trip = Duration::from_millis(if turn == 5 { 150 } else { 0 });
        let (cut, _guard) =
            coordinator_at(first, round_trip).cut_for_backup(chosen).await.expect("cuts");
        let mut counters = Vec::new();
        for ((shard, holder), key) in shards.into_iter().zip(holders).zip(&keys) {
            let (export, _) = holder
                .wiring()
                .cut_participant()
                .take_export(cut.id, shard)
                .await
                .expect("exports");
            let path = export.path().to_owned();
            counters.push(counter_in(&engine, shard, &path, &key::row(table.id, key)));
            assert!(
                holder.wiring().cut_participant().take_export(cut.id, shard).await.is_err(),
                "it is taken only once"
            );
            drop(export);
            wait_until("the export is removed", async || !path.exists()).await;
        }
        assert!(counters[1] >= acknowledged, "{counters:?} lack round {acknowledged}");
        assert!((counters[1]..=counters[1] + 1).contains(&counters[0]), "{counters:?}");
    }
    drop(rounds);
    writer.await.expect("no write fails");
    join_all(nodes.iter().map(Node::shutdown)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_that_was_not_taken_is_removed_when_the_guard_is_dropped() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = open(&directory.path().join("a"), None).await;
    let chosen = BTreeMap::from([(ShardId::META, node.id())]);
    let (cut, guard) = node.wiring().cut_coordinator().cut_for_backup(chosen).await.expect("cuts");
    let path = node.wiring().cut_participant().export_path(cut.id, ShardId::META);
    assert!(path.exists());
    drop(guard);
    wait_until("the export is removed", async || !path.exists()).await;
    node.shutdown().await;
}
