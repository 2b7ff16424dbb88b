//! Replicas are compared by content, and rebuilt if they differ.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use breccia_node::check::{ShardCheck, Verdict};
use breccia_node::{Consistency, Node};
use breccia_store::{
    Durability, Engine, IfMissing, RocksEngine, RocksOptions, ShardBatch, StoreError, row,
};
use breccia_testkit::cluster::{Cluster, SHARDS, config, open_again};
use breccia_testkit::waiting::wait_until;
use breccia_types::table::MEMBERS_TABLE_ID;
use breccia_types::{NodeId, RequestError, Retention, ShardId, Table, TableKind, TableOptions};
use bytes::Bytes;

use crate::support::{key, put};

const ROWS: u32 = 40;

fn all_shards() -> impl Iterator<Item = ShardId> {
    (0..SHARDS).map(ShardId::new).chain([ShardId::META])
}

/// Writes to a few rows again and again, at least once to each, until `stop` is set.
async fn keep_writing(node: Node, table: Arc<Table>, stop: Arc<AtomicBool>) {
    for round in (0..).take_while(|round| *round < ROWS || !stop.load(Ordering::Relaxed)) {
        let (key, text) = (key(round % ROWS), round.to_string());
        let write = match &table.options.kind {
            _ if round > ROWS && round % 7 == 0 => table.delete(key),
            TableKind::Monoid(monoid) => {
                table.merge(key, monoid.parse_operand(text.as_bytes()).expect("parses").into())
            }
            _ => table.put(key, text.into()),
        };
        node.write(&table, write, None).await.expect("writes");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_are_equal_while_all_kinds_of_tables_are_written_and_dropped() {
    let cluster = Cluster::start(3).await;
    cluster.settled(3, 0).await;
    let first = &cluster.nodes[0];
    let (brief, plain) = (Some(Duration::from_millis(30)), TableOptions::default);
    let retention = Retention { keep_versions: Some(2), keep_for: brief };
    let sum = "sum:i64".parse().expect("a monoid");
    let kinds = [
        ("plain", plain()),
        ("expiring", TableOptions { ttl: brief, ..plain() }),
        ("versioned", TableOptions { kind: TableKind::Versioned, retention, ..plain() }),
        ("monoid", TableOptions { kind: TableKind::Monoid(sum), ..plain() }),
    ];
    let (stop, mut writers) = (Arc::new(AtomicBool::new(false)), Vec::new());
    for (name, options) in kinds {
        let table = first.create_table(name, options).await.expect("creates");
        writers.push(tokio::spawn(keep_writing(first.clone(), table, Arc::clone(&stop))));
    }
    for node in &cluster.nodes {
        let dropped = first.create_table("dropped", plain()).await.expect("creates");
        for row in 0..8 {
            put(first, &dropped, row).await;
        }
        let checking = async {
            for shard in all_shards() {
                let check = node.cluster().check(shard, true).await.expect("checks");
                assert!(check.is_equal() && check.replicas.len() == 3, "{check:?}");
            }
        };
        tokio::join!(checking, first.drop_table("dropped")).1.expect("drops");
    }
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.expect("no write fails");
    }
    let mut rows = 0;
    for shard in all_shards() {
        rows += first.cluster().check(shard, false).await.expect("checks").replicas[0].rows;
    }
    assert!(rows > 2 * u64::from(ROWS), "only {rows} rows were compared");
    let unknown = first.cluster().check(ShardId::new(SHARDS), false).await;
    assert!(matches!(unknown, Err(RequestError::InvalidArgument { .. })), "{unknown:?}");
    cluster.shut_down().await;
}

/// Changes the value of a row in the data of a stopped node, adds a member of a Redis collection to
/// the row's shard, and returns that shard.
async fn alter(data: &Path, table: &Table, key: &[u8]) -> ShardId {
    let options =
        RocksOptions { memory_bytes: 64 << 20, background_jobs: 2, new: IfMissing::Refuse };
    let mut opened = None;
    wait_until("the node has closed its database", async || {
        match RocksEngine::open(&data.join("db"), &options, Arc::default()) {
            Err(StoreError::InUse { .. }) => {}
            other => opened = Some(other.expect("opens")),
        }
        opened.is_some()
    })
    .await;
    let (engine, raw) = (opened.expect("is open"), breccia_store::key::row(table.id, key));
    let has_row = |shard: &ShardId| {
        engine.open_shard(*shard).expect("opens").get(&raw).expect("reads").is_some()
    };
    let shard = engine.shards().into_iter().find(has_row).expect("a shard has the row");
    let mut batch = ShardBatch::default();
    batch.put(raw, row::encode(b"altered", None));
    batch.put(breccia_store::key::row(MEMBERS_TABLE_ID, &[0; 12]), row::encode(b"extra", None));
    engine.write(&[(shard, batch)], Durability::Synced).expect("writes");
    engine.flush().expect("flushes");
    shard
}

/// The nodes whose replicas are not equal to the majority, with their verdicts and whether they are
/// being rebuilt.
fn outliers(check: &ShardCheck) -> Vec<(NodeId, &'static str, bool)> {
    let outliers = check.replicas.iter().filter(|replica| replica.verdict != Verdict::Equal);
    outliers.map(|it| (it.node.node, it.verdict.name(), it.is_quarantined)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_was_altered_on_disk_is_found_and_rebuilt() {
    let mut cluster = Cluster::start(3).await;
    cluster.settled(3, 0).await;
    let first = cluster.nodes[0].clone();
    let table = first.create_table("t", TableOptions::default()).await.expect("creates");
    let intact = first.create_table("intact", TableOptions::default()).await.expect("creates");
    for row in 0..ROWS {
        put(&first, &table, row).await;
        put(&first, &intact, row).await;
    }
    // After a check, every replica has applied all earlier writes.
    for shard in all_shards() {
        assert_eq!(outliers(&first.cluster().check(shard, false).await.expect("checks")), []);
    }
    let stopped = cluster.nodes.pop().expect("a node");
    let (id, directory) = (stopped.id(), cluster.directories[2].path().to_owned());
    stopped.shutdown().await;
    drop(stopped);
    let shard = alter(&directory, &table, &key(0)).await;
    let check = first.cluster().check(shard, true).await.expect("checks");
    assert_eq!(outliers(&check), [(id, "unreadable", false)]);

    let back = open_again(|| config(&directory, &[&first])).await;
    cluster.nodes.push(back.clone());
    cluster.settled(3, 0).await;
    for repair in [false, true] {
        let check = first.cluster().check(shard, repair).await.expect("checks");
        assert_eq!(outliers(&check), [(id, "differs", repair)]);
        assert_eq!(check.differing_tables, ["(members of Redis collections)", "t"]);
    }
    let audit = std::fs::read_to_string(cluster.directories[0].path().join("audit/changes.ndjson"));
    let expected = format!("rebuild the replica of shard {shard} on node {id}");
    assert_eq!(audit.expect("reads").matches(&expected).count(), 1);
    wait_until("the replica is rebuilt", async || {
        let check = first.cluster().check(shard, false).await;
        check.is_ok_and(|check| check.is_equal() && check.replicas.len() == 3)
    })
    .await;
    let reading = back.reading(Consistency::Stale { max: Duration::from_secs(60) });
    let row = reading.get(&table, &key(0)).await.expect("reads").expect("the row");
    assert_eq!(row.value, Bytes::from("value 0"));
    cluster.shut_down().await;
}
